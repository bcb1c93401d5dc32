//! `bftfs-node admin capacity`: shows and changes the bounds of the file system.

use std::io::{IsTerminal as _, stdout};

use anyhow::bail;
use bftfs_fs::{Capacity, Errno, Operation, Response};
use bftfs_node_server::reservations::with_unit;

use super::change::request;
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session};

pub(super) fn capacity(
    session: &Session,
    bytes: Option<u64>,
    inodes: Option<u64>,
    memory_bytes: Option<u64>,
) -> anyhow::Result<()> {
    let capacity = match request(session, Operation::SetCapacity { bytes, inodes, memory_bytes })? {
        Ok(Response::Capacity(capacity)) => capacity,
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        Err(errno) => bail!("the capacity was not changed: {errno}"),
        Ok(_) => bail!("the replicas sent an unexpected reply"),
    };
    let Capacity { used_bytes, bytes, used_memory_bytes: used, .. } = capacity;
    println!("bytes   {used_bytes} of {bytes}{}", with_units(&[used_bytes, bytes]));
    println!("inodes  {} of {}", capacity.used_inodes, capacity.inodes);
    match capacity.memory_bytes {
        u64::MAX => println!("memory  {used} bytes{}, unbounded", with_units(&[used])),
        bound => println!("memory  {used} of {bound} bytes{}", with_units(&[used, bound])),
    }
    let reserved @ [bytes, inodes, memory] = session.reserved();
    if reserved != [0; 3] {
        let [bytes, memory] = [bytes, memory].map(with_unit);
        eprintln!(
            "{bytes}, {inodes} inodes and {memory} memory of the rest are reserved: see \
             `bftfs-node admin reservations`"
        );
    }
    Ok(())
}

/// Such as " (4.33 KiB of 1.00 GiB)". Only a terminal gets it, because scripts parse these lines.
fn with_units(sizes: &[u64]) -> String {
    let sizes: Vec<_> = sizes.iter().copied().map(with_unit).collect();
    if stdout().is_terminal() { format!(" ({})", sizes.join(" of ")) } else { String::new() }
}
