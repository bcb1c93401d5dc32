//! Ports on loopback for clusters that run side by side.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;

/// The first port. All are below the kernel's ephemeral ports, which clients take at any moment.
const FIRST: u16 = 20_000;
/// A process reserves so many ports at once.
const BLOCK_PORTS: u16 = 64;
const BLOCKS: u16 = 187;

/// What this process has reserved, and the ports of the last block that it has not given out.
static RESERVED: Mutex<(Vec<UnixDatagram>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// The first of `count` consecutive ports that are free on loopback, for UDP and TCP. While this
/// process lives, no other call in any process returns one of them: a replica that was stopped
/// finds its port free when it starts again.
///
/// # Errors
/// If there are not so many.
pub fn free_ports(count: u32) -> Result<u16> {
    ensure!(count <= BLOCK_PORTS.into(), "{count} ports are more than any cluster needs");
    let count = u16::try_from(count)?;
    let (blocks, unused) = &mut *RESERVED.lock();
    loop {
        if unused.len() < count.into() {
            let (block, ports) = reserve().context("no ports are free on loopback")?;
            blocks.push(block);
            *unused = ports;
        }
        let first = unused.start;
        unused.start += count;
        if (first..first + count).all(is_free) {
            return Ok(first);
        }
    }
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
}

/// Reserves a block by a name in the abstract namespace, which ends with the process.
fn reserve() -> Option<(UnixDatagram, Range<u16>)> {
    // A cluster may outlive its process: the next one should not begin at the same ports.
    let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).ok()?;
    (start..start + BLOCKS).find_map(|block| {
        let first = FIRST + block % BLOCKS * BLOCK_PORTS;
        let name = SocketAddr::from_abstract_name(format!("bftfs-dev-ports-{first}")).ok()?;
        Some((UnixDatagram::bind_addr(&name).ok()?, first..first + BLOCK_PORTS))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_are_taken_or_were_given_out_are_passed_over() {
        let given = free_ports(4).expect("there are free ports");
        // The port after these is this process's, unless something else has it.
        let _taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, given + 5));
        let next = free_ports(4).expect("there are others");
        assert!(!(given..=given + 5).contains(&next), "{next} after {given}");
        let _page = TcpListener::bind((Ipv4Addr::LOCALHOST, next + 5));
        let last = free_ports(4).expect("there are more");
        assert!(!(next..=next + 5).contains(&last), "{last} after {next}");
    }

    #[test]
    fn a_block_is_reserved_once() {
        let ((_one, first), (_other, second)) = reserve().zip(reserve()).expect("two blocks");
        assert_ne!(first, second);
    }
}
