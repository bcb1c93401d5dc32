//! The inside of a program, not a library: any release may change it.
//!
//! The command line of `bftfs-node`, and the operator's [`tools`]. The replica itself is
//! `bftfs-node-server`.

pub mod cli;
pub mod tools;
