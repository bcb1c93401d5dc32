//! The process behind a testbed: it owns the hosts, and forwards packets between them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tun_rs::{DeviceBuilder, SyncDevice, VIRTIO_NET_HDR_LEN};

use super::host::{Host, HostReport, Isolation};
use super::switch::{Link, Switch};
use super::{HOSTS, Request, SOCKET, nat};

/// Packets that hosts have sent and the switch has not looked at. The kernel drops more.
const ARRIVALS_MAX: usize = 1024;
/// Bytes of the largest packet, with the kernel's header.
const PACKET_BYTES_MAX: usize = VIRTIO_NET_HDR_LEN + (64 << 10);

type Shared = Arc<Mutex<Switch>>;

/// A packet, when it was sent, and by which host.
type Arrival = (Instant, usize, Vec<u8>);

/// Starts the hosts of the testbed in `dir` and connects them. Returns only if that fails. When
/// this process ends, however it does, the hosts end with all that runs on them.
///
/// # Errors
/// If a host cannot be started, or the socket for requests cannot be made.
pub fn run(dir: &Path, link: Link, isolation: Isolation) -> Result<()> {
    let mut hosts = Vec::new();
    let mut devices = Vec::new();
    for (name, address) in HOSTS {
        let host = Host::start(dir, name, address, isolation);
        let host = host.with_context(|| format!("cannot start host {name}"))?;
        let device = DeviceBuilder::new().offload(true).enable(false).build_sync();
        let device = device.context("cannot make a network device: is /dev/net/tun there?")?;
        host.connect(&device.name()?, isolation)?;
        devices.push(Arc::new(device));
        hosts.push(host);
    }
    let switch = Arc::new(Mutex::new(Switch::new(hosts.len(), link, Instant::now())));
    let (arrivals, received) = sync_channel(ARRIVALS_MAX);
    for (from, device) in devices.iter().cloned().enumerate() {
        let arrivals = arrivals.clone();
        thread::spawn(move || receive(&device, from, &arrivals));
    }
    let forwarded = switch.clone();
    thread::spawn(move || forward(&forwarded, &received, &devices, isolation));
    answer(dir, &switch, &hosts)
}

/// Takes what a host sends. The kernel hands over bursts of datagrams as one packet, and takes them
/// back as one.
fn receive(device: &SyncDevice, from: usize, arrivals: &SyncSender<Arrival>) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    while let Ok(bytes) = device.recv(&mut buffer) {
        if arrivals.send((Instant::now(), from, buffer[..bytes].to_vec())).is_err() {
            return;
        }
    }
}

fn forward(
    switch: &Shared,
    received: &Receiver<Arrival>,
    devices: &[Arc<SyncDevice>],
    isolation: Isolation,
) {
    loop {
        let due = {
            let mut switch = switch.lock();
            while let Some((to, packet)) = switch.deliver(Instant::now()) {
                // A host may refuse a packet, as a network card does when it is overrun.
                let _lost = devices[to].send(&packet);
            }
            switch.due()
        };
        let wait = due.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        match received.recv_timeout(wait) {
            Ok((at, from, mut packet)) => {
                if let Some(to) = route(&mut packet, isolation) {
                    switch.lock().send(at, from, to, packet);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Translates a packet, and returns the host that it is for.
fn route(packet: &mut [u8], isolation: Isolation) -> Option<usize> {
    let receiver = nat::translate(packet.get_mut(VIRTIO_NET_HDR_LEN..)?, isolation)?;
    HOSTS.iter().position(|(_, host)| *host == receiver)
}

/// Answers requests on the testbed's socket.
fn answer(dir: &Path, switch: &Shared, hosts: &[Host]) -> Result<()> {
    let socket = dir.join(SOCKET);
    let _ = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket)
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    for stream in listener.incoming() {
        if let Err(error) = stream.map_err(Into::into).and_then(|s| serve(s, switch, hosts)) {
            eprintln!("a request failed: {error:#}");
        }
    }
    Ok(())
}

fn serve(mut stream: UnixStream, switch: &Shared, hosts: &[Host]) -> Result<()> {
    let mut line = String::new();
    BufReader::new(&stream).read_line(&mut line)?;
    let mut switch = switch.lock();
    let port = |host: String| hosts.iter().position(|one| one.name == host).context("no such host");
    match serde_json::from_str(&line)? {
        Request::Status => {}
        Request::Link(host, link) => *switch.link(port(host)?) = link,
        Request::Loss(host, permille) => switch.set_loss(port(host)?, permille),
        Request::Uplink(host, queue) => switch.make_uplink(port(host)?, queue),
    }
    let report = |(at, host): (usize, &Host)| HostReport {
        name: host.name.to_owned(),
        address: host.address,
        pid: host.pid,
        link: *switch.link(at),
    };
    let reports: Vec<HostReport> = hosts.iter().enumerate().map(report).collect();
    stream.write_all(&serde_json::to_vec(&reports)?)?;
    Ok(())
}
