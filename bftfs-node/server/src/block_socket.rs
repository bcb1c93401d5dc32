//! The socket through which a backup reads the blocks of a running replica.
//!
//! It is always in the data directory, and only for the replica's user: unlike the status socket,
//! it gives the contents of all files. A connection holds the newest stored checkpoint.
//!
//! ```text
//! replica   magic 8, batch 8               at first; the batch is 0 if there is no checkpoint
//! backup    digest 32
//! replica   failed 1, length 4, bytes      the block, or why it cannot be read
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_state::{Digest, MAX_VALUE, is_block};
use bftfs_store::StoreBlocks;
use bytes::Bytes;
use tracing::{debug, warn};

const NAME: &str = "blocks.sock";
const MAGIC: [u8; 8] = *b"bftfs-B1";
/// Connections at a time. Each has a thread.
const CONNECTIONS_MAX: usize = 16;
/// How long a backup waits for a block, which may be in slow storage.
const PATIENCE: Duration = Duration::from_secs(600);
/// The pause after a connection could not be accepted.
const PAUSE: Duration = Duration::from_secs(1);

const GONE: &str = "the replica has stopped answering: run the command again, which keeps what \
                    was copied";
const UNREADABLE: &str = "the replica cannot read a block. See `bftfs-node status`, run \
                          `bftfs-node scrub` if its store is damaged, and try again. Or make the \
                          backup beside another replica";

/// Calls `open` with the address of the socket, however long the path of the directory is.
fn at<T>(data: &Path, open: fn(&SocketAddr) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(data)?;
    let short = |_| SocketAddr::from_pathname(format!("/proc/self/fd/{}/{NAME}", dir.as_raw_fd()));
    open(&SocketAddr::from_pathname(data.join(NAME)).or_else(short)?)
}

/// The replica's end. It accepts connections until it is dropped.
#[derive(Debug)]
pub(crate) struct BlockSocket {
    data: PathBuf,
    blocks: Option<Arc<StoreBlocks>>,
}

impl BlockSocket {
    /// The caller has locked the data directory, and closed it to other users.
    pub(crate) fn open(data: &Path, blocks: StoreBlocks) -> anyhow::Result<Self> {
        let (path, blocks) = (data.join(NAME), Arc::new(blocks));
        let failed = || format!("cannot listen on {}", path.display());
        let _stale = fs::remove_file(&path);
        let listener = at(data, UnixListener::bind_addr).with_context(failed)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600)).with_context(failed)?;
        let (weak, connections) = (Arc::downgrade(&blocks), Arc::new(()));
        let accept = move || {
            for stream in listener.incoming() {
                let Some(blocks) = weak.upgrade().as_deref().cloned() else { break };
                if let Err(error) = stream.and_then(|stream| begin(stream, blocks, &connections)) {
                    warn!("cannot serve a backup: {error}");
                    thread::sleep(PAUSE);
                }
            }
        };
        thread::Builder::new().name("backups".into()).spawn(accept).with_context(failed)?;
        Ok(Self { data: data.to_owned(), blocks: Some(blocks) })
    }
}

impl Drop for BlockSocket {
    fn drop(&mut self) {
        drop(self.blocks.take());
        let _wakes_the_thread = at(&self.data, UnixStream::connect_addr);
        let _removed = fs::remove_file(self.data.join(NAME));
    }
}

fn begin(stream: UnixStream, blocks: StoreBlocks, connections: &Arc<()>) -> io::Result<()> {
    if Arc::strong_count(connections) > CONNECTIONS_MAX {
        return Err(io::Error::other(format!("{CONNECTIONS_MAX} others are running")));
    }
    let counted = connections.clone();
    let run = move || {
        if let Err(error) = serve(&stream, &blocks) {
            debug!("a backup has left: {error}");
        }
        drop(counted);
    };
    thread::Builder::new().name("backup".into()).spawn(run).map(drop)
}

fn serve(mut stream: &UnixStream, blocks: &StoreBlocks) -> io::Result<()> {
    let Some(held) = blocks.hold() else { return stream.write_all(&[MAGIC, [0; 8]].concat()) };
    stream.write_all(&[MAGIC, held.seq().to_le_bytes()].concat())?;
    // A backup that was suspended must not hold its blocks for ever.
    stream.set_read_timeout(Some(Duration::from_hours(24)))?;
    loop {
        let read = held.read_patiently(&Digest(array(stream)?));
        let failed = [u8::from(read.is_err())];
        let bytes = read.unwrap_or_else(|error| error.to_string().into());
        let len = u32::try_from(bytes.len()).expect("blocks are at most a MiB");
        stream.write_all(&[&failed[..], &len.to_le_bytes(), &bytes].concat())?;
    }
}

fn array<const N: usize>(mut stream: &UnixStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

/// The backup's end: a checkpoint that the replica holds for it.
#[derive(Debug)]
pub struct Held {
    /// The last batch of the checkpoint.
    pub seq: u64,
    stream: UnixStream,
}

impl Held {
    /// Has the replica that runs on this directory hold its newest checkpoint.
    pub fn connect(data: &Path) -> anyhow::Result<Self> {
        let path = data.join(NAME);
        let stream = at(data, UnixStream::connect_addr);
        let stream = stream.with_context(|| format!("cannot connect to {}", path.display()))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        ensure!(
            array(&stream).context(GONE)? == MAGIC,
            "the replica on {} runs another release: use its program",
            path.display()
        );
        Ok(Self { seq: u64::from_le_bytes(array(&stream).context(GONE)?), stream })
    }

    /// Reads a block and verifies it.
    pub fn read(&self, digest: &Digest) -> anyhow::Result<Bytes> {
        let wrong = || format!("the replica sent wrong bytes for block {digest}: use another one");
        let mut stream = &self.stream;
        stream.write_all(&digest.0).context(GONE)?;
        let [failed, len @ ..] = array::<5>(stream).context(GONE)?;
        let len = u32::from_le_bytes(len) as usize;
        ensure!(len <= MAX_VALUE, wrong());
        let mut bytes = vec![0; len];
        stream.read_exact(&mut bytes).context(GONE)?;
        if failed != 0 {
            return Err(anyhow!("{}", String::from_utf8_lossy(&bytes)).context(UNREADABLE));
        }
        ensure!(is_block(digest, &bytes), wrong());
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use bftfs_state::value_digest;

    use super::*;

    #[test]
    fn wrong_and_overlong_answers_are_refused() {
        let read = |answer: &[u8]| {
            let (stream, mut replica) = UnixStream::pair().unwrap();
            replica.write_all(answer).unwrap();
            replica.shutdown(std::net::Shutdown::Write).unwrap();
            Held { seq: 1, stream }.read(&value_digest(b"a")).map_err(|it| format!("{it:#}"))
        };
        assert_eq!(read(b"\0\x01\0\0\0a").unwrap(), "a");
        assert!(read(b"\0\x01\0\0\0b").unwrap_err().contains("wrong bytes"));
        assert!(read(b"\0\xff\xff\xff\xff").unwrap_err().contains("wrong bytes"));
        assert!(read(b"\0\x01\0\0\0").unwrap_err().contains("stopped answering"));
        assert!(read(b"\x01\x04\0\0\0lost").unwrap_err().ends_with(": lost"));
    }
}
