//! Passes HTTP/1.1 between a replica and Garage. Both give the length of every body.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

/// One byte in so many is changed, so that every block has one.
const WRONG_BYTE_STRIDE: usize = 4096;
/// How soon a dropped proxy frees its port.
const ACCEPT_WAIT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// What a proxy does to every request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketFault {
    /// It is passed on after this time.
    Delay(Duration),
    /// It is answered with this status.
    Error(u16),
    /// What it reads is changed.
    WrongBytes,
    /// Its connection is closed without an answer.
    Down,
}

/// A proxy on loopback. It stops when this is dropped.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    fault: Option<BucketFault>,
    read_bytes: u64,
    written_bytes: u64,
    disturbed: u64,
}

impl Proxy {
    pub(super) fn start(listener: TcpListener, server: SocketAddr) -> io::Result<Self> {
        let proxy = Self { address: listener.local_addr()?, state: Arc::default() };
        let state = Arc::downgrade(&proxy.state);
        thread::spawn(move || {
            while state.strong_count() > 0 {
                if poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&ACCEPT_WAIT)) == Ok(1)
                    && let Ok((client, _)) = listener.accept()
                {
                    let state = state.clone();
                    thread::spawn(move || serve(client, server, &state));
                }
            }
        });
        Ok(proxy)
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the fault of the requests that arrive from now on.
    pub fn set(&self, fault: Option<BucketFault>) {
        self.state.lock().fault = fault;
    }

    /// Bytes of objects that the server has sent.
    #[must_use]
    pub fn read_bytes(&self) -> u64 {
        self.state.lock().read_bytes
    }

    /// Bytes of objects that the server has accepted.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.state.lock().written_bytes
    }

    /// Requests that arrived during a fault.
    #[must_use]
    pub fn disturbed(&self) -> u64 {
        self.state.lock().disturbed
    }
}

fn serve(client: TcpStream, server: SocketAddr, state: &Weak<Mutex<State>>) -> io::Result<()> {
    let mut client = Peer::new(client)?;
    loop {
        let (request, sent) = client.receive()?;
        let Some(state) = state.upgrade() else { return Ok(()) };
        let fault = state.lock().fault;
        state.lock().disturbed += u64::from(fault.is_some());
        match fault {
            Some(BucketFault::Down) => return Ok(()),
            Some(BucketFault::Error(status)) => {
                client.send(&format!("HTTP/1.1 {status} No\r\ncontent-length: 0\r\n\r\n"), &[])?;
                continue;
            }
            Some(BucketFault::Delay(delay)) => thread::sleep(delay),
            Some(BucketFault::WrongBytes) | None => {}
        }
        let mut server = Peer::new(TcpStream::connect(server)?)?;
        // A server that refuses an upload answers and closes before it has read all.
        let _ = server.send(&request, &sent);
        let (answer, mut body) = server.receive()?;
        if answer.starts_with("HTTP/1.1 2") {
            state.lock().written_bytes += sent.len() as u64;
            state.lock().read_bytes += body.len() as u64;
            if fault == Some(BucketFault::WrongBytes) {
                body.iter_mut().step_by(WRONG_BYTE_STRIDE).for_each(|byte| *byte ^= 1);
            }
        }
        client.send(&answer, &body)?;
    }
}

struct Peer(BufReader<TcpStream>);

impl Peer {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the head and the body of a message.
    fn receive(&mut self) -> io::Result<(String, Vec<u8>)> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        let length = length.map_or(Ok(0), |(_, value)| value.parse()).map_err(io::Error::other)?;
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        Ok((head, body))
    }

    fn send(&mut self, head: &str, body: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(head.as_bytes())?;
        self.0.get_mut().write_all(body)
    }
}
