//! The inside of a program, not a library: any release may change it.
//!
//! Tests of whole clusters that take too long for `cargo test`, or need other people's programs.
//! They are commands of `bftfs-bench`.
//!
//! [`pjdfstest`], [`fsx`] and [`workloads`] ask whether a mount behaves like a local file system.
//! Each runs on a mount and in a local directory, and compares the results. Features that a mount
//! does not support are detected at run time and reported, neither as failures nor as passes.
//! [`faults`] makes replicas crash, lie and return.

mod ext4;
pub mod faults;
mod features;
pub mod fsx;
mod limited;
pub mod pjdfstest;
mod tool;
pub mod workloads;

pub use tool::Unavailable;

/// The options of a mount that stands for a local disk: for all users, with devices and set-user-ID
/// programs.
const LIKE_A_DISK: &str = "-oallow_other,suid,dev";
