//! The socket on which the umount helper and `bftfs-sync` reach the process of a mount.
//!
//! An fsync of the mount point would show no progress, could not be given up if the process is
//! stopped, and is refused to the superuser in the mount of a user.
//!
//! The socket has an abstract name (unix(7)) with the mount's device number, so no file is left.
//! Anybody can use such a name: each side accepts only the mount's user and the superuser. To
//! connect asks for a sync. The mount answers with lines of [`News`], and again when it ends.
//!
//! After the unmount, the next mount may get the same number. So the name then has the process ID.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::socket::{self, AddressFamily, Shutdown, SockFlag, SockType, UnixAddr, sockopt};
use parking_lot::Mutex;

use crate::backlog::Backlog;
use crate::mount_table::Mounted;

/// How all names begin.
const PREFIX: &str = "bftfs-mount/";
/// The most mounts that are synced although they are not in the mount table.
const UNLISTED_MAX: usize = 256;
/// How long the mount that had the same device number may take to give up the name.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before the system is asked again for the name or for a connection.
const PAUSE: Duration = Duration::from_millis(20);

/// A line from the mount: a word, and a sentence for the user. The two programs may be of different
/// releases, so unknown words are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// What is left to do. It comes every second.
    Waiting(String),
    /// The mount is unmounted, and its process about to end.
    Ending,
    /// What the mount has lost since it began.
    Lost(String),
    /// The last line: the mount gets no further.
    Stalled(String),
    /// The last line: nothing is left to do.
    Done,
}

impl News {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (word, text) = line.trim_end().split_once(' ').unwrap_or_else(|| (line.trim_end(), ""));
        match word {
            "waiting" => Some(Self::Waiting(text.to_owned())),
            "ending" => Some(Self::Ending),
            "lost" => Some(Self::Lost(text.to_owned())),
            "stalled" => Some(Self::Stalled(text.to_owned())),
            "done" => Some(Self::Done),
            _ => None,
        }
    }

    /// False if the other side is gone or does not read.
    fn send(&self, mut stream: &UnixStream) -> bool {
        let line = match self {
            Self::Waiting(text) => format!("waiting {text}\n"),
            Self::Ending => "ending\n".to_owned(),
            Self::Lost(text) => format!("lost {text}\n"),
            Self::Stalled(text) => format!("stalled {text}\n"),
            Self::Done => "done\n".to_owned(),
        };
        stream.write_all(line.as_bytes()).is_ok()
    }
}

/// Connections whose sync is over. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers(Arc<Mutex<Vec<UnixStream>>>);

impl Followers {
    pub(crate) fn tell(&self, news: &News) {
        self.0.lock().retain(|stream| news.send(stream));
    }

    /// Adds one and ends its sync, in one step: it may unmount as soon as it hears of that.
    fn add(&self, stream: UnixStream, last: &News) {
        let mut all = self.0.lock();
        let is_open = |mut stream: &UnixStream| {
            stream.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        all.retain(is_open);
        last.send(&stream);
        all.push(stream);
    }
}

/// Accepts connections until it is dropped.
#[derive(Debug)]
pub(crate) struct Control(Arc<UnixListener>);

impl Control {
    pub(crate) fn open(
        mounted: &Mounted,
        backlog: Arc<Backlog>,
        followers: Followers,
    ) -> io::Result<Self> {
        Self::listen(&mounted.device, mounted.uid, backlog, followers)
    }

    /// For a process whose mount is unmounted.
    pub(crate) fn open_ending(backlog: Arc<Backlog>, followers: Followers) -> io::Result<Self> {
        let owner = rustix::process::getuid().as_raw();
        Self::listen(&format!("process-{}", std::process::id()), owner, backlog, followers)
    }

    fn listen(
        name: &str,
        owner: u32,
        backlog: Arc<Backlog>,
        followers: Followers,
    ) -> io::Result<Self> {
        let address = SocketAddr::from_abstract_name(format!("{PREFIX}{name}"))?;
        let began = Instant::now();
        let listener = loop {
            match UnixListener::bind_addr(&address) {
                Err(_) if began.elapsed() < BIND_TIMEOUT => thread::sleep(PAUSE),
                bound => break Arc::new(bound?),
            }
        };
        let control = Self(Arc::clone(&listener));
        let accept = move || {
            loop {
                match listener.accept() {
                    Ok((stream, _)) if is_trusted(&stream, owner) => {
                        let (backlog, followers) = (Arc::clone(&backlog), followers.clone());
                        // Without a thread the connection is closed, and the other side says so.
                        let _started = thread::Builder::new()
                            .spawn(move || sync(stream, &backlog, &followers));
                    }
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                    Err(_) => thread::sleep(PAUSE),
                }
            }
        };
        thread::Builder::new().name("control".into()).spawn(accept)?;
        Ok(control)
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        // accept(2) then fails with EINVAL. Otherwise the name is free when the process ends.
        let _shut = socket::shutdown(self.0.as_raw_fd(), Shutdown::Both);
    }
}

fn sync(stream: UnixStream, backlog: &Backlog, followers: &Followers) {
    if stream.set_nonblocking(true).is_err() {
        return;
    }
    let last = if backlog.send(|left| News::Waiting(left).send(&stream)) {
        News::Done
    } else {
        News::Stalled("no quorum of replicas took its changes in time".to_owned())
    };
    if let Some(loss) = backlog.loss() {
        News::Lost(loss).send(&stream);
    }
    followers.add(stream, &last);
}

/// Asks the process of a mount for a sync. `None` if it cannot be reached, or is not ours to ask.
pub(crate) fn connect(mounted: &Mounted) -> Option<UnixStream> {
    let user = rustix::process::geteuid();
    if !user.is_root() && user.as_raw() != mounted.uid {
        return None;
    }
    dial(&mounted.device).filter(|stream| is_trusted(stream, mounted.uid))
}

/// Asks all other processes of this user for a sync; the superuser asks those of all users. Their
/// mounts are unmounted, in other mount namespaces, or of another subtype. Each has a name for
/// messages.
pub(crate) fn connect_unlisted(listed: &[Mounted]) -> Vec<(PathBuf, UnixStream)> {
    let table = std::fs::read("/proc/self/net/unix").unwrap_or_default();
    let (table, start) = (String::from_utf8_lossy(&table), format!(" @{PREFIX}"));
    let names = table.lines().filter_map(|line| Some(line.split_once(&start)?.1));
    let is_unlisted = |name: &&str| listed.iter().all(|mounted| mounted.device != *name);
    let user = rustix::process::geteuid();
    let connect = |name| {
        let stream = dial(name)?;
        let peer = socket::getsockopt(&stream, sockopt::PeerCredentials).ok()?;
        let is_ours = user.is_root() || user.as_raw() == peer.uid();
        is_ours.then(|| (format!("process {}", peer.pid()).into(), stream))
    };
    let names: BTreeSet<&str> = names.filter(is_unlisted).collect();
    names.into_iter().filter_map(connect).take(UNLISTED_MAX).collect()
}

fn dial(name: &str) -> Option<UnixStream> {
    // It would block for ever at a socket that accepts nothing.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let socket = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None).ok()?;
    let address = UnixAddr::new_abstract(format!("{PREFIX}{name}").as_bytes()).ok()?;
    socket::connect(socket.as_raw_fd(), &address).ok()?;
    let stream = UnixStream::from(socket);
    stream.set_nonblocking(false).ok()?;
    Some(stream)
}

fn is_trusted(stream: &UnixStream, owner: u32) -> bool {
    let peer = socket::getsockopt(stream, sockopt::PeerCredentials);
    peer.is_ok_and(|peer| [0, owner].contains(&peer.uid()))
}
