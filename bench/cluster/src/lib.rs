//! The inside of a program, not a library: any release may change it.
//!
//! A development cluster on this machine: one process per replica, and mounts over them.
//!
//! Everything that is needed to find and stop a cluster is in its directory: certificates and
//! cluster file as `bftfs-certs` writes them, and for each process a folder with its PID file and
//! its log. So a cluster may outlive the process that started it, and any other may end it.
//!
//! ```text
//! DIR/cluster.toml  ca.crt  ca.key  client-NAME/{client.crt,client.key}  dev.json
//! DIR/replica-N/{replica.crt,replica.key}  data/  pid  log  [programs]  [options]
//! DIR/mounts/N/{point,stats.sock}          pid  log
//! ```

mod binaries;
mod cluster;
mod garage;
pub mod harness;
pub mod interrupt;
pub mod lies;
mod log_pipe;
mod mount;
mod ports;
mod process;
mod refounding;
mod replacement;
mod status;
pub mod testbed;
mod versions;
pub mod watch;

pub use bftfs_config::Durability;
pub use binaries::{command, find};
pub use cluster::{DevCluster, Lie, ReplicaReport, UpOptions};
pub use garage::{BucketFault, Garage, Proxy, write_private};
pub use log_pipe::LogPipe;
pub use mount::{MountGuard, MountMode, MountRequest, is_mounted, unmount};
pub use ports::free_ports;
pub use process::{Daemon, cpu_time, wait_until};
pub use refounding::found_again;
pub use status::{ColdStatus, Counters, query};

/// Prints a line. Whoever does not read to the end, as head(1), ends nothing: there may be a
/// cluster to stop, and a report to write.
pub fn say(line: impl std::fmt::Display) {
    let _unread = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{line}\n"));
}
