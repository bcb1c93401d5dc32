//! Users' names in the output of commands.

/// A name as text. Backslashes and all bytes that are no printable UTF-8 become `\xNN`, which
/// `$'...'` in bash(1) turns back.
#[must_use]
pub fn shown(name: &[u8]) -> String {
    let escaped = |byte: &u8| format!("\\x{byte:02x}");
    let is_printable = |letter: char| match letter {
        ' '..='~' => letter != '\\',
        // Combining marks count as printable only after another letter.
        _ => format!("a{letter}").escape_debug().count() == 2,
    };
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
