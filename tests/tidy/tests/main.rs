//! The inside of tests, not a library: any release may change it.
//!
//! The house rules that a machine can check. Each violation is one line: file, line, what to do.
//!
//! A rule that has exceptions names them beside it, with the reason. Run `cargo test -p
//! bftfs-tidy`; `scripts/check` and `scripts/test` run it first.

mod commits;
mod cycles;
mod documents;
mod limits;
mod links;
mod messages;
mod names;
mod source;
mod text;
mod unbuilt;
mod wildcards;

use source::{Source, tracked};

/// Fails with all violations of a rule at once.
fn report(violations: &[String]) {
    assert!(violations.is_empty(), "{} to mend:\n{}", violations.len(), violations.join("\n"));
}

#[test]
fn lines_fit_in_100_columns() {
    report(&text::long_lines(&tracked()));
}

#[test]
fn no_text_uses_a_word_that_the_glossary_replaces() {
    report(&text::replaced_words(&tracked()));
}

#[test]
fn commits_have_a_short_subject_and_say_why() {
    report(&commits::violations());
}

#[test]
fn documents_name_only_what_exists() {
    report(&documents::missing_names(&tracked()));
    report(&documents::missing_options(&tracked()));
}

#[test]
fn links_lead_to_what_exists() {
    report(&links::broken(&tracked()));
}

#[test]
fn the_index_lists_every_page() {
    report(&links::unlisted(&tracked()));
}

#[test]
fn the_page_of_limits_has_the_values_of_the_code() {
    report(&limits::violations(&tracked()));
}

#[test]
fn the_page_of_troubles_has_the_messages_of_the_code() {
    report(&messages::violations(&tracked()));
}

#[test]
fn no_public_type_name_is_used_twice() {
    report(&names::duplicates(&Source::released()));
}

#[test]
fn modules_do_not_import_each_other_in_a_circle() {
    report(&cycles::violations(&Source::released()));
}

#[test]
fn no_match_over_operations_or_messages_has_a_wildcard() {
    report(&wildcards::violations(&Source::released()));
}

#[test]
fn no_test_is_in_a_target_whose_tests_are_not_built() {
    report(&unbuilt::violations(&tracked()));
}
