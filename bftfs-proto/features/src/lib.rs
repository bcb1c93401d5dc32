//! Has no code: its manifest gives shared dependencies the same features in every program.
//!
//! `cargo install` chooses features for each package by itself. A crate that gets other features is
//! compiled again, with all that depend on it. The step `same-features` of `scripts/test` shows
//! what has to be added here.
