//! The client of bftfs: a FUSE file system whose every call is an operation of the cluster.
//!
//! A request of the kernel passes through three modules. Each uses only those below it:
//!
//! | module | task |
//! |---|---|
//! | [`fuse`] | the interface to the kernel: requests, replies, capabilities |
//! | [`calls`] | the POSIX calls: their processes, credentials, handles and pages |
//! | [`session`] | the way to the file client: memory, signals, killed processes |
//!
//! Below `session` is the file client (`bftfs_client`), which keeps open files and locks.
//!
//! The other modules are the command: [`cli`], [`options`] and [`helper`] read its arguments,
//! [`run`] puts the parts together, [`mountpoint`] mounts and unmounts, [`serve`] waits for the
//! end, [`daemon`] runs it in the background, [`stats`] counts, [`ops`] reports to operators, and
//! [`check`] finds out why a mount does not work. The [`sentinel`] frees a mount that was killed.
//!
//! Changes that the replicas do not have yet are the `backlog`. After an unmount, `ending` sends
//! it, and `rescue` saves what is lost. After a signal, `stopping` has it copied in advance. The
//! commands [`umount`] and [`sync`] wait from outside, through the socket of `control`.
//!
//! [`seal`] is a program of its own, which makes retained files final through a mount.

mod backlog;
pub mod calls;
pub mod check;
pub mod cli;
mod control;
pub mod daemon;
mod ending;
mod files_in_use;
pub mod fuse;
pub mod helper;
mod ids;
mod log;
mod mappings;
mod memory;
mod mount_table;
pub mod mountpoint;
pub mod ops;
pub mod options;
mod request_timeout;
mod rescue;
pub mod run;
pub mod seal;
pub mod sentinel;
pub mod serve;
pub mod session;
pub mod stats;
mod stopping;
pub mod sync;
pub mod umount;
