//! From the options of `bftfs-node run` to the event loop.

use std::net::SocketAddr;
use std::path::PathBuf;

use bftfs_config::input::parse_bytes;
use bftfs_net::Links;
use bftfs_ops::{parse_http, while_starting};
use bftfs_proto::types::ReplicaId;
use clap::Args;

#[cfg(feature = "byzantine")]
use crate::byzantine;
use crate::driver;
use crate::ops::{Reception, organisations};
use crate::startup::{Node, Paths};
use crate::storage::Storage;

/// The options of `bftfs-node run`, apart from those that name the replica.
#[derive(Debug, Args)]
pub struct RunOptions {
    /// The replica's status socket [default: status.sock in the data directory]
    #[arg(long)]
    status_socket: Option<PathBuf>,
    /// Serve metrics, health and status over HTTP, on 127.0.0.1 if this is only a port
    #[arg(long, value_name = "[IP:]PORT", value_parser = parse_http)]
    http: Option<SocketAddr>,
    /// Listen here instead of on the replica's address in the cluster file, as behind NAT
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Who runs a replica, for `status` and its page, such as 3=centre. May be repeated [default:
    /// in a joint cluster its founder, while that is an administrator]
    #[arg(long, value_name = "ID=NAME", value_parser = organisations::parse)]
    organisation: Vec<(ReplicaId, String)>,
    #[command(flatten)]
    storage: Storage,
    /// Disk space to keep free, such as 500M or 1T. With less, the replica asks the others to
    /// refuse new file contents. Refused writes can fill up to 320M [default: from 320M on a disk
    /// of 1G to 1088M on one of 64G]
    #[arg(long, value_parser = parse_bytes)]
    reserve: Option<u64>,
    #[cfg(feature = "byzantine")]
    #[command(flatten)]
    byzantine_options: byzantine::ByzantineOptions,
}

/// Runs a replica on this thread until SIGTERM or SIGINT. Fails if it cannot start, or if its disk
/// fails or is full.
pub fn run(paths: &Paths, id: ReplicaId, options: RunOptions) -> anyhow::Result<()> {
    #[cfg(feature = "byzantine")]
    options.byzantine_options.pretend();
    let socket = options.status_socket.unwrap_or_else(|| paths.data.join("status.sock"));
    let organisations = options.organisation.into_iter().collect();
    let reception = Reception { socket, http: options.http, organisations };
    // bftfs-backup.service waits while the status ends so.
    let status = format!("replica {id} opens its store, and does not answer yet");
    let node = while_starting(&status, || Node::open(paths, id, &options.storage))??;
    let node = Node { reserve_bytes: options.reserve, ..node };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (links, events) = Links::serve_on(&node.file, &node.identity, node.me, options.listen)?;
        #[cfg(feature = "byzantine")]
        let (links, events) =
            byzantine::interpose(&node, options.byzantine_options, links, events)?;
        driver::run(node, &reception, links, events).await
    })
}
