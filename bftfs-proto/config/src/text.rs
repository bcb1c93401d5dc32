//! Users' names in the output of commands.

use unicode_properties::GeneralCategoryGroup::{Other, Separator};
use unicode_properties::UnicodeGeneralCategory as _;

/// A name as text. Backslashes and all bytes that are no printable UTF-8 become `\xNN`, which
/// `$'...'` in bash(1) turns back.
#[must_use]
pub fn shown(name: &[u8]) -> String {
    escape(name, |letter| match letter {
        ' '..='~' => letter != '\\',
        _ => !matches!(letter.general_category_group(), Other | Separator),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_letters_and_marks_of_any_script_stay_and_invisible_characters_do_not() {
        for name in ["Cafe\u{301} 1", "हिन्दी", "ที่", "\u{2764}\u{fe0f}"] {
            assert_eq!(shown(name.as_bytes()), name);
        }
        let invisible = shown("\u{85}\u{a0}\u{200b}\u{2028}\u{202e}\u{e000}".as_bytes());
        assert!(invisible.is_ascii(), "{invisible:?}");
    }
}
