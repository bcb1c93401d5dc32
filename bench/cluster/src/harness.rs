//! What benchmarks and test suites share: a cluster, data to write, progress, and reports.

pub mod bytes;
pub mod deployment;
pub mod fill;
pub mod free_space;
pub mod interrupt;
pub mod local_disk;
pub mod machine;
pub mod program;
pub mod progress;
pub mod report;
pub mod stats;
pub mod table;
pub mod wait;
