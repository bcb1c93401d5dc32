//! The inside of tests, not a library: any release may change it.
//!
//! Fuzz targets for all code that processes data from outside.
//!
//! Each module is a target: a function of arbitrary bytes that panics when a rule is broken. The
//! same functions run under libFuzzer without a time limit (`scripts/fuzz`, the binaries in
//! `fuzz_targets/`) and with a fixed amount of work in every test run (`tests/smoke.rs`).
//!
//! | target | source of the data | what must hold |
//! |---|---|---|
//! | [`message`] | a peer | an accepted message has one meaning and keeps its limits |
//! | [`compressed`] | a client | a frame expands within its limits, to what was compressed |
//! | [`handle`] | peers, clients, time, crashes | votes are consistent, and durable when sent |
//! | [`client`] | replicas, users, time | a quorum agrees on every result |
//! | [`fs`] | clients | the file system stays sound and deterministic |
//! | [`tree`] | replicas that serve state | only trees that this code could have built are opened |
//! | [`journal`], [`store`] | a disk | durable data is there, or its loss is detected |
//! | [`cluster_file`] | a person | an accepted file is equal after it is written and read |
//!
//! Only our crates and `lz4_flex` are instrumented: coverage of cryptography is slow and says
//! nothing. `--sanitizer address` also limits the size of single allocations. It has little else to
//! find, since `unsafe` is forbidden.
//!
//! The corpora in git are in `tests/fuzz/corpus/`. Searches keep and reuse new inputs in
//! `tests/fuzz/target/corpus/`. `cargo run -p bftfs-fuzz --example seeds` writes real messages,
//! files and pages as a first corpus.
//!
//! A change to a target's script format (`Pick`) changes the meaning of every input, so run
//! `--minimise` afterwards.

#![forbid(unsafe_code)]

pub mod cast;
pub mod client;
pub mod cluster_file;
pub mod compressed;
pub mod disk;
pub mod fs;
pub mod handle;
pub mod journal;
pub mod message;
pub mod pick;
pub mod store;
pub mod tree;

/// A target: its name and its function of arbitrary bytes.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: [Target; 9] = [
    ("client", client::run),
    ("cluster_file", cluster_file::run),
    ("compressed", compressed::run),
    ("fs", fs::run),
    ("handle", handle::run),
    ("journal", journal::run),
    ("message", message::run),
    ("store", store::run),
    ("tree", tree::run),
];
