//! Rules about commits.

use crate::source::git;

/// The rules hold for commits made after this time.
const SINCE: &str = "2026-12-17T19:00:00Z";
const SUBJECT_CHARS_MAX: usize = 72;

/// Commits with a subject that is too long, or without a body.
pub(crate) fn violations() -> Vec<String> {
    let since = format!("--since={SINCE}");
    let log = git(&["log", "--no-merges", "--format=%h%x1f%s%x1f%b%x1e", &since]);
    log.split('\x1e').filter_map(check).collect()
}

fn check(entry: &str) -> Option<String> {
    let mut fields = entry.trim_start().split('\x1f');
    let (id, subject, body) = (fields.next()?, fields.next()?, fields.next()?);
    if subject.chars().count() > SUBJECT_CHARS_MAX {
        return Some(format!("{id}: shorten the subject to 72 characters: {subject}"));
    }
    body.trim().is_empty().then(|| format!("{id}: say why in a body: {subject}"))
}

#[test]
fn a_long_subject_and_a_missing_body_are_found() {
    let entry = |subject: &str, body: &str| format!("\nabc\x1f{subject}\x1f{body}\n");
    assert_eq!(check(&entry("Keep votes", "They are promises.")), None);
    assert!(check(&entry("Keep votes", "")).is_some_and(|said| said.contains("say why")));
    assert!(check(&entry(&"x".repeat(73), "Why.")).is_some_and(|said| said.contains("shorten")));
}
