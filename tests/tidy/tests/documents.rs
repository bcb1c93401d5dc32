//! What documents name in code font has to exist: files, tests and functions.

use std::collections::BTreeSet;

use crate::source::{Text, root};

/// Names of files and functions in documents that are nowhere in the project. The change log tells
/// of what was, and results are made by a program.
pub(crate) fn missing_names(files: &[Text]) -> Vec<String> {
    let functions = functions(files);
    let mut violations = Vec::new();
    let told = ["CHANGELOG.md", "bench/RESULTS.md"];
    let documents = files.iter().filter(|file| file.path.ends_with(".md"));
    for file in documents.filter(|file| !told.contains(&file.path.as_str())) {
        for (at, line) in file.text.lines().enumerate() {
            let quoted = line.split('`').skip(1).step_by(2);
            for name in quoted.filter(|name| is_missing(name, &file.path, &functions)) {
                violations.push(format!("{}:{}: {name} does not exist", file.path, at + 1));
            }
        }
    }
    violations
}

/// Options in documents that no source has, as text or as a field of a command line.
pub(crate) fn missing_options(files: &[Text]) -> Vec<String> {
    /// Of docker, kubectl, git, rsync, rclone and getfattr.
    const FOREIGN: [&str; 16] = [
        "no-super",
        "no-o",
        "cap-add",
        "security-opt",
        "stop-timeout",
        "short",
        "append-verify",
        "only-values",
        "absolute-names",
        "files-only",
        "chmod",
        "no-implied-dirs",
        "no-unicode-normalization",
        "vfs-cache-mode",
        "s3-version-at",
        "from-file",
    ];
    /// Of earlier releases, for the steps of an upgrade.
    const FORMER: [&str; 1] = ["new-administrators"];
    let (documents, sources): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| file.path.ends_with(".md"));
    let fields = sources.iter().flat_map(|file| file.text.lines());
    let fields = fields.filter_map(|line| line.split_once(':')?.0.rsplit(' ').next());
    let mut known: BTreeSet<String> = fields.map(|field| field.replace('_', "-")).collect();
    let written = sources.iter().flat_map(|file| options(&file.text));
    known.extend(written.chain(FOREIGN).chain(FORMER).map(str::to_owned));
    let missing = documents.iter().flat_map(|file| {
        let missing = options(&file.text).filter(|option| !known.contains(*option));
        missing.map(|option| format!("{}: --{option} does not exist", file.path))
    });
    missing.collect()
}

fn options(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let options = words.filter_map(|word| word.strip_prefix("--"));
    options.filter(|option| option.starts_with(|c: char| c.is_ascii_lowercase()))
}

/// Every function's name.
fn functions(files: &[Text]) -> BTreeSet<&str> {
    let sources = files.iter().filter(|file| file.path.ends_with(".rs"));
    let after_fn = sources.flat_map(|file| file.text.split("fn ").skip(1));
    let name = |text: &'_ str| text.find(|c: char| !c.is_alphanumeric() && c != '_');
    after_fn.map(|text| &text[..name(text).unwrap_or(text.len())]).collect()
}

fn is_missing(name: &str, document: &str, functions: &BTreeSet<&str>) -> bool {
    if name.contains(|c: char| !(c.is_ascii_alphanumeric() || "_:/.-".contains(c))) {
        return false;
    }
    let function = name.rsplit("::").next().unwrap_or(name);
    // A name as long as a sentence is a test's. Shorter ones may be of the C library.
    if function.matches('_').count() >= 4 && !function.contains(['/', '.', '-']) {
        return function.chars().all(|c| !c.is_uppercase()) && !functions.contains(function);
    }
    let tops = ["bftfs-", "certs/", "scripts/", "bench/", "tests/", "docs/", "decisions/"];
    let is_file = name.contains('/') && tops.iter().any(|top| name.starts_with(top));
    // Made by a build or a run, not tracked.
    let made = ["/target/", "/artifacts/"].iter().any(|made| name.contains(made));
    let beside = root().join(document).with_file_name(name);
    is_file && !made && !root().join(name).exists() && !beside.exists()
}

#[test]
fn a_missing_test_and_a_missing_file_are_found() {
    let file = |path: &str, text: &str| Text { path: path.to_owned(), text: text.to_owned() };
    let files = [
        file("a.rs", "fn what_is_there_is_found_here() {}"),
        file("docs/a.md", "`a::what_is_there_is_found_here`, `core::what_is_not_there_is_told`\n"),
        file("docs/b.md", "`docs/protocol.md` and `docs/nowhere.md`, `/dev/fuse`\n"),
    ];
    let expected = [
        "docs/a.md:1: core::what_is_not_there_is_told does not exist",
        "docs/b.md:1: docs/nowhere.md does not exist",
    ];
    assert_eq!(missing_names(&files), expected);
}

#[test]
fn a_missing_option_is_found() {
    let file = |path: &str, text: &str| Text { path: path.to_owned(), text: text.to_owned() };
    let files = [
        file("a.rs", "    pub own_bytes: u64,\n--seeds) shift"),
        file("a.md", "`--own-bytes 1G`, --seeds, `--own` |---|"),
    ];
    assert_eq!(missing_options(&files), ["a.md: --own does not exist"]);
}
