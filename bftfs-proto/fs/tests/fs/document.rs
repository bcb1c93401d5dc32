//! `docs/semantics.md` names every test, and only tests that exist.

use std::collections::BTreeSet;

const DOCUMENT: &str = include_str!("../../../../docs/semantics.md");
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

#[test]
fn every_promise_has_its_test_and_every_test_its_promise() {
    let mut tests = BTreeSet::new();
    for (module, source) in TESTS {
        for part in source.split("#[test]").skip(1) {
            let name = part.split("fn ").nth(1).and_then(|rest| rest.split('(').next());
            tests.insert(format!("{module}::{}", name.expect("a test is a function")));
        }
    }
    let quoted: BTreeSet<&str> = DOCUMENT.split('`').skip(1).step_by(2).collect();
    let ours =
        |name: &&str| TESTS.iter().any(|(module, _)| name.starts_with(&format!("{module}::")));
    let named: BTreeSet<String> = quoted.into_iter().filter(ours).map(Into::into).collect();
    let either: Vec<_> = named.symmetric_difference(&tests).collect();
    assert!(either.is_empty(), "only in the document or only in the tests: {either:#?}");
}
