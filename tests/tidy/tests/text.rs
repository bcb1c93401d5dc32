//! Rules about lines and words.

use crate::source::Text;

const COLUMNS_MAX: usize = 100;
/// Words that we do not use, and what to write instead.
const REPLACED: [(&str, &str); 3] =
    [("herald", "forward"), ("heralded", "forwarded"), ("astray", "out of view")];

/// Lines of code, scripts and documents that do not fit in 100 columns. Tables and links of a
/// document cannot be broken; results and licences are not written by hand.
pub(crate) fn long_lines(files: &[Text]) -> Vec<String> {
    let kept = ["bench/RESULTS.md", "LICENSE-APACHE", "Cargo.lock"];
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !kept.contains(&file.path.as_str())) {
        let document = file.path.ends_with(".md");
        let written = document || file.path.ends_with(".rs") || file.text.starts_with("#!");
        for (at, line) in file.text.lines().enumerate().filter(|_| written) {
            let unbreakable = document && (line.starts_with('|') || line.contains("]("));
            if line.chars().count() > COLUMNS_MAX && !unbreakable {
                violations.push(format!(
                    "{}:{}: break this line at 100 columns",
                    file.path,
                    at + 1
                ));
            }
        }
    }
    violations
}

/// Words that the field's term replaces, wherever they stand in code or documents.
pub(crate) fn replaced_words(files: &[Text]) -> Vec<String> {
    let mut violations = Vec::new();
    let written = |file: &&Text| {
        let named = file.path.starts_with("tests/tidy/");
        !named && (file.path.ends_with(".rs") || file.path.ends_with(".md"))
    };
    for file in files.iter().filter(written) {
        for (at, line) in file.text.lines().enumerate() {
            for (word, instead) in REPLACED.iter().filter(|(word, _)| contains_word(line, word)) {
                let place = format!("{}:{}", file.path, at + 1);
                violations.push(format!("{place}: write “{instead}” instead of “{word}”"));
            }
        }
    }
    violations
}

fn contains_word(line: &str, word: &str) -> bool {
    let line = line.to_lowercase();
    let apart = |c: Option<char>| c.is_none_or(|c| !c.is_alphanumeric());
    line.match_indices(word).any(|(at, _)| {
        let (before, after) = line.split_at(at);
        apart(before.chars().next_back()) && apart(after[word.len()..].chars().next())
    })
}

#[test]
fn a_long_line_and_a_replaced_word_are_found() {
    let text = format!("{}\nHeralds differ. To herald is old.\n", "x ".repeat(51));
    let files = [Text { path: "docs/a.md".to_owned(), text }];
    assert_eq!(long_lines(&files), ["docs/a.md:1: break this line at 100 columns"]);
    assert_eq!(replaced_words(&files), ["docs/a.md:2: write “forward” instead of “herald”"]);
}
