//! `statements.txt` gives each statement of `docs/semantics.md` its tests. It names every test of
//! the modules here, and only tests that exist.

use std::collections::BTreeSet;

const DOCUMENT: &str = include_str!("../../../../docs/semantics.md");
const INDEX: &str = include_str!("statements.txt");
const TESTS: [(&str, &str); 34] = [
    ("acl", include_str!("acl.rs")),
    ("admission", include_str!("history/admission.rs")),
    ("append_only", include_str!("history/append_only.rs")),
    ("approvals", include_str!("approvals.rs")),
    ("authors", include_str!("history/authors.rs")),
    ("capacity", include_str!("capacity.rs")),
    ("classes", include_str!("classes.rs")),
    ("contents", include_str!("contents.rs")),
    ("damage", include_str!("damage.rs")),
    ("erasure", include_str!("history/erasure.rs")),
    ("grace", include_str!("history/grace.rs")),
    ("guard", include_str!("guard.rs")),
    ("holds", include_str!("history/holds.rs")),
    ("homes", include_str!("homes.rs")),
    ("keeping", include_str!("keeping.rs")),
    ("limbo", include_str!("limbo.rs")),
    ("locks", include_str!("locks.rs")),
    ("lost", include_str!("lost.rs")),
    ("makers", include_str!("history/makers.rs")),
    ("marks", include_str!("history/marks.rs")),
    ("model", include_str!("model.rs")),
    ("model::unnamed", include_str!("model/unnamed.rs")),
    ("names", include_str!("names.rs")),
    ("ranges", include_str!("ranges.rs")),
    ("reclaims", include_str!("reclaims.rs")),
    ("requests", include_str!("requests.rs")),
    ("reservations", include_str!("history/reservations.rs")),
    ("retention", include_str!("history/retention.rs")),
    ("rights", include_str!("rights.rs")),
    ("rules", include_str!("rules.rs")),
    ("seals", include_str!("history/seals.rs")),
    ("temporary", include_str!("temporary.rs")),
    ("work", include_str!("work.rs")),
    ("xattr", include_str!("xattr.rs")),
];
/// Modules of which only some tests are named.
const OTHERS: [(&str, &str); 8] = [
    ("answers", include_str!("../../../file-client/tests/client/behind/answers.rs")),
    ("behind", include_str!("../../../file-client/tests/client/behind.rs")),
    ("behind::memory", include_str!("../../../file-client/tests/client/behind/memory.rs")),
    ("closing", include_str!("history/closing.rs")),
    ("custody", include_str!("../../../file-client/tests/client/custody.rs")),
    ("expired", include_str!("history/expired.rs")),
    ("long_values", include_str!("long_values.rs")),
    ("succession", include_str!("succession.rs")),
];

fn tests_of(modules: &[(&str, &str)]) -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for (module, source) in modules {
        for part in source.split("#[test]").skip(1) {
            let name = part.split("fn ").nth(1).and_then(|rest| rest.split('(').next());
            tests.insert(format!("{module}::{}", name.expect("a test is a function")));
        }
    }
    tests
}

/// The lines of the index, without comments.
fn entries() -> impl Iterator<Item = &'static str> {
    INDEX.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with('#'))
}

/// The items of the document's lists, each in one line and without the markup of links.
fn statements() -> impl Iterator<Item = String> {
    DOCUMENT.split("\n- ").skip(1).map(|item| {
        let item = item.replace("\n  ", " ").replace('[', "");
        let mut parts = item.split("](");
        let first = parts.next();
        first.into_iter().chain(parts.filter_map(|part| Some(part.split_once(')')?.1))).collect()
    })
}

#[test]
fn every_promise_has_its_test_and_every_test_its_promise() {
    let others = tests_of(&OTHERS);
    let named = entries().filter_map(|line| line.strip_prefix("    ")).map(String::from);
    let named: BTreeSet<String> = named.filter(|name| !others.contains(name)).collect();
    let tests = tests_of(&TESTS);
    let either: Vec<_> = named.symmetric_difference(&tests).collect();
    assert!(either.is_empty(), "only in statements.txt or only in the tests: {either:#?}");
}

#[test]
fn the_index_has_the_statements_of_the_document_in_their_order() {
    let mut beginnings = entries().filter(|line| !line.starts_with(' '));
    for statement in statements() {
        let beginning = beginnings.next();
        let is_named = beginning.is_some_and(|it| statement.starts_with(it));
        assert!(is_named, "statements.txt has {beginning:?} in the place of {statement:?}");
    }
    assert_eq!(beginnings.next(), None, "only in statements.txt");
}
