//! Users' names in the output of commands.

/// A name as text. Backslashes and all bytes that are no printable UTF-8 become `\xNN`, which
/// `$'...'` in bash(1) turns back.
#[must_use]
pub fn shown(name: &[u8]) -> String {
    escape(name, |letter| match letter {
        ' '..='~' => letter != '\\',
        // Combining marks count as printable only after another letter.
        _ => format!("a{letter}").escape_debug().count() == 2,
    })
}

/// The same for a name that scripts pass on to other commands. Of valid UTF-8, only backslashes,
/// controls and bidirectional controls are escaped.
#[must_use]
pub fn plain(name: &[u8]) -> String {
    escape(name, |letter| match letter {
        '\\' | '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' => false,
        _ => !letter.is_control() && !('\u{2066}'..='\u{2069}').contains(&letter),
    })
}

fn escape(name: &[u8], is_printable: fn(char) -> bool) -> String {
    let escaped = |byte: &u8| format!("\\x{byte:02x}");
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_printable(letter) {
                text.push(letter);
            } else {
                text.extend(letter.to_string().as_bytes().iter().map(escaped));
            }
        }
        text.extend(chunk.invalid().iter().map(escaped));
    }
    text
}
