//! Links between documents lead to files and headings that exist.

use std::path::{Component, Path, PathBuf};

use crate::source::{Text, root};

const INDEX: &str = "docs/README.md";

/// The links that lead nowhere.
pub(crate) fn broken(files: &[Text]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        for (at, line) in prose(&file.text) {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| !leads_somewhere(files, file, target)) {
                violations.push(format!("{}:{}: {target} does not exist", file.path, at + 1));
            }
        }
    }
    violations
}

/// The pages of the manual that its index lacks.
pub(crate) fn unlisted(files: &[Text]) -> Vec<String> {
    let index = files.iter().find(|file| file.path == INDEX).expect("the index is tracked");
    let pages = files.iter().filter_map(|file| file.path.strip_prefix("docs/"));
    let pages = pages.filter(|it| it.ends_with(".md") && !it.contains('/') && *it != "README.md");
    let missing = pages.filter(|page| !index.text.contains(&format!("]({page})")));
    missing.map(|page| format!("{INDEX}: add {page}")).collect()
}

/// The lines outside of code blocks, with their indexes.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter(move |(_, line)| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

fn leads_somewhere(files: &[Text], from: &Text, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if path.is_empty() { from.path.clone().into() } else { beside(&from.path, path) };
    match files.iter().find(|file| Path::new(&file.path) == path) {
        Some(file) => anchor.is_empty() || anchors(&file.text).any(|known| known == anchor),
        // A folder or a picture.
        None => target.contains("://") || anchor.is_empty() && root().join(path).exists(),
    }
}

fn beside(document: &str, relative: &str) -> PathBuf {
    let mut path = PathBuf::from(document);
    path.pop();
    for part in Path::new(relative).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

/// The anchors of all headings, as GitHub makes them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    prose(text).filter(|(_, line)| line.starts_with('#')).map(|(_, heading)| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}

#[test]
fn a_missing_page_and_a_missing_heading_are_found() {
    let file = |path: &str, text: &str| Text { path: path.to_owned(), text: text.to_owned() };
    let files = [
        file("a.md", "## Linux 6.6, `-o`\n```\n# code\n```\n[x](#linux-66--o) [x](docs/b.md)\n"),
        file("docs/b.md", "[x](../a.md#linux-66--o) [x](../a.md#code)\n[x](a.md)\n"),
    ];
    let expected = ["docs/b.md:1: ../a.md#code does not exist", "docs/b.md:2: a.md does not exist"];
    assert_eq!(broken(&files), expected);
}

#[test]
fn a_page_that_the_index_lacks_is_found() {
    let file = |path: &str| Text { path: path.to_owned(), text: "[x](a.md)".to_owned() };
    let files = [INDEX, "docs/a.md", "docs/b.md", "docs/decisions/c.md"].map(file);
    assert_eq!(unlisted(&files), ["docs/README.md: add b.md"]);
}
