//! The UDP socket below QUIC. Quinn's own hides why the kernel refuses a packet, and all datagrams
//! that are not QUIC.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tracing::warn;

use super::accept::Throttle;
use super::closed::unsent;
use super::ports::Ports;

/// What a replica that starts sends to those that dial it. No packet of QUIC is that short.
const KNOCK: [u8; 1] = [0];
/// Size of the datagrams that every path must carry (RFC 9000 section 14).
const DATAGRAM_BYTES_MIN: usize = 1200;
/// Refusals that no dialler reports are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the sockets of a member have noticed.
#[derive(Debug, Default)]
pub(super) struct Notes {
    ports: Mutex<Ports>,
    warnings: Throttle,
}

impl Notes {
    pub(super) fn new(ports: Ports) -> Self {
        Self { ports: Mutex::new(ports), warnings: Throttle::default() }
    }

    pub(super) fn ports(&self) -> MutexGuard<'_, Ports> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct Socket {
    io: UdpSocket,
    state: UdpSocketState,
    notes: Arc<Notes>,
}

impl Socket {
    pub(super) fn new(socket: std::net::UdpSocket, notes: Arc<Notes>) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Arc::new(Self { io: UdpSocket::from_std(socket)?, state, notes }))
    }

    pub(super) async fn knock(&self, to: SocketAddr) {
        // Without it, the peer only dials later.
        let _ = self.io.send_to(&KNOCK, to).await;
    }

    fn note_refusal(&self, transmit: &Transmit<'_>, error: &io::Error) {
        let Some(errno) = Errno::from_io_error(error) else { return };
        // Quinn finds the largest size by trying.
        let bytes = transmit.segment_size.unwrap_or(transmit.contents.len());
        if errno == Errno::MSGSIZE && bytes > DATAGRAM_BYTES_MIN {
            return;
        }
        let is_dialled = self.notes.ports().refuse(transmit.destination, errno);
        if !is_dialled && self.notes.warnings.is_due(LOG_INTERVAL) {
            warn!("{}: {}", transmit.destination, unsent(error));
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let send = || self.state.try_send((&self.io).into(), transmit);
        match self.io.try_io(Interest::WRITABLE, send) {
            // The packet counts as lost. An error would end its connection.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                self.note_refusal(transmit, &error);
                Ok(())
            }
            sent => sent,
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(context))?;
            let receive = || self.state.recv((&self.io).into(), buffers, meta);
            let Ok(count) = self.io.try_io(Interest::READABLE, receive) else { continue };
            for knock in meta[..count].iter().filter(|it| it.stride == KNOCK.len()) {
                self.notes.ports().knock(knock.addr, Instant::now());
            }
            return Poll::Ready(Ok(count));
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Lets one connection wait for room in the socket. `poll_send_ready` would wake only the last.
struct Writable {
    socket: Arc<Socket>,
    waiting: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, waiting } = self.get_mut();
        // Quinn asks before each packet, so the usual answer allocates nothing.
        if socket.io.try_io(Interest::WRITABLE, || Ok(())).is_ok() {
            *waiting = None;
            return Poll::Ready(Ok(()));
        }
        let wait = waiting.get_or_insert_with(|| {
            let socket = socket.clone();
            Box::pin(async move { socket.io.writable().await })
        });
        let result = ready!(wait.as_mut().poll(context));
        *waiting = None;
        Poll::Ready(result)
    }
}

impl fmt::Debug for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waiting for {:?}", self.socket)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ReplicaId;

    use super::*;
    use crate::links::ports::Port;

    #[tokio::test]
    async fn a_knock_gives_the_turn_to_the_own_port() {
        let bind = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let [dialler, starter] = [(); 2].map(|()| Socket::new(bind(), Arc::default()).unwrap());
        let (address, later) = (starter.local_addr().unwrap(), Instant::now() + 60 * LOG_INTERVAL);
        dialler.notes.ports().miss((address, ReplicaId(0)), Port::Own, later);
        assert_eq!(dialler.notes.ports().begin(address, Instant::now()), Port::Fresh);
        starter.knock(dialler.local_addr().unwrap()).await;
        let (mut buffer, mut meta) = ([0; 8], [RecvMeta::default()]);
        let receive = |context: &mut Context<'_>| {
            dialler.poll_recv(context, &mut [IoSliceMut::new(&mut buffer)], &mut meta)
        };
        std::future::poll_fn(receive).await.unwrap();
        assert_eq!(dialler.notes.ports().begin(address, Instant::now()), Port::Own);
    }
}
