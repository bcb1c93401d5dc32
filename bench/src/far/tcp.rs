//! Plain TCP between hosts of the testbed: what the links allow.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bftfs_dev::testbed::HostReport;
use nix::sched::{CloneFlags, setns};

use super::limit;
use super::site::Site;

/// Bytes that are received and compared at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Where the bytes go.
#[derive(Clone, Copy, Debug)]
pub(super) enum Transfer {
    /// From the mounts' host to the hosts of all replicas at once. Each confirms them.
    ToAll,
    /// From the host of one replica to the mounts' host, which asks for them.
    FromOne,
}

/// Returns how long it takes to move `data` over new connections, without making those; `None` if
/// it was ended after `limit`.
///
/// # Errors
/// If a connection fails, or other bytes arrive.
pub(super) fn time(
    site: &Site,
    transfer: Transfer,
    data: &[u8],
    limit: Duration,
) -> Result<Option<Duration>> {
    let (servers, request, reply) = match transfer {
        Transfer::ToAll => (&site.servers[..], data, &[0][..]),
        Transfer::FromOne => (&site.servers[..1], &[0][..], data),
    };
    let connections = servers.iter().map(|server| connect(&site.client, server));
    let connections = connections.collect::<Result<Vec<_>>>()?;
    let exchange = || {
        thread::scope(|scope| {
            let mut ends = Vec::new();
            for [near, far] in &connections {
                ends.push(scope.spawn(|| send(near, request).and_then(|()| receive(near, reply))));
                ends.push(scope.spawn(|| receive(far, request).and_then(|()| send(far, reply))));
            }
            ends.into_iter().try_for_each(join)
        })
    };
    limit::time(limit, exchange, || connections.iter().flatten().for_each(close))
}

/// Returns the ends of a new connection: the client's and the server's.
fn connect(client: &HostReport, server: &HostReport) -> Result<[TcpStream; 2]> {
    let enter = |host: &HostReport| {
        let network = File::open(format!("/proc/{}/ns/net", host.pid))?;
        setns(network, CloneFlags::CLONE_NEWNET)
            .with_context(|| format!("cannot enter the network of {}", host.name))
    };
    // A socket stays in the network in which it was made. Only this thread changes networks.
    let make = || {
        enter(server)?;
        let listener = TcpListener::bind((server.address, 0))?;
        enter(client)?;
        let ends = [TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0];
        ends.iter().try_for_each(|end| end.set_nodelay(true))?;
        Ok(ends)
    };
    thread::scope(|scope| join(scope.spawn(make)))
}

fn send(mut stream: &TcpStream, data: &[u8]) -> Result<()> {
    Ok(stream.write_all(data)?)
}

fn receive(mut stream: &TcpStream, expected: &[u8]) -> Result<()> {
    let (mut buffer, mut same) = (vec![0; CHUNK_BYTES], true);
    for chunk in expected.chunks(CHUNK_BYTES) {
        stream.read_exact(&mut buffer[..chunk.len()])?;
        same &= buffer[..chunk.len()] == *chunk;
    }
    if !same {
        close(stream);
    }
    ensure!(same, "TCP delivered other bytes than were sent");
    Ok(())
}

fn close(stream: &TcpStream) {
    // The other end may have closed it.
    let _ = stream.shutdown(Shutdown::Both);
}

/// Returns the result of a thread.
pub(super) fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}
