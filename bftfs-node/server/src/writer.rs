//! The threads that wait for the disk, so that the core does not have to.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::Duration;

use bftfs_config::Durability;
use bftfs_net::Links;
use bftfs_proto::config::FETCH_BLOCKS_MAX;
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Lsn, Principal, ReplicaId, Seq};
use bftfs_state::Digest;
use bftfs_store::journal::{IDLE_NANOS, Journal};
use bftfs_store::{Reader, records};
use tokio::sync::mpsc::UnboundedSender;
use tracing::{error, warn};

/// Maximum number of queued block requests of a peer. More than it sends at once.
const SERVE_MAX: usize = 2 * FETCH_BLOCKS_MAX;
/// Unsent bytes for a peer above which no more blocks are read for it.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// Interval at which that is checked again.
const UNSENT_PAUSE: Duration = Duration::from_millis(2);
/// Bytes that are read for a peer before the core is told.
const CHARGED_BYTES: u64 = 1 << 20;

/// The result of a thread's work.
#[derive(Debug)]
pub(crate) enum Done {
    /// All records up to this one are durable.
    Journal(io::Result<Lsn>),
    /// The checkpoint with this sequence number is stored.
    Store(io::Result<Seq>),
    /// So many bytes were read for this replica.
    Served(ReplicaId, u64),
}

enum Job {
    Append(Vec<Record>, Lsn),
    Truncate(Seq),
    Purge,
}

/// Writes the journal. With durability `sync` it has its own thread, because every write waits for
/// the disk. Otherwise it writes directly, because that is faster than switching threads.
pub(crate) struct JournalWriter {
    place: JournalPlace,
    commits: u64,
    /// The number of purges, and that of the last one which has ended.
    purges: u64,
    purged: Arc<AtomicU64>,
}

enum JournalPlace {
    Inline(Box<Journal>),
    Thread(Sender<Job>, JoinHandle<()>),
}

impl JournalWriter {
    pub(crate) fn start(
        journal: Journal,
        durability: Durability,
        done: UnboundedSender<Done>,
    ) -> io::Result<Self> {
        let purged = journal.purged();
        let place = match durability {
            Durability::Replicated => JournalPlace::Inline(Box::new(journal)),
            Durability::Sync => {
                let (sender, jobs) = channel();
                let run = move || write_journal(journal, &jobs, &done);
                JournalPlace::Thread(sender, Builder::new().name("journal".into()).spawn(run)?)
            }
        };
        Ok(Self { place, commits: 0, purges: 0, purged })
    }

    /// Writes records. Returns `Some` if that is complete; otherwise [`Done::Journal`] follows.
    pub(crate) fn append(&mut self, records: Vec<Record>, lsn: Lsn) -> Option<io::Result<Lsn>> {
        self.commits += 1;
        match &mut self.place {
            JournalPlace::Inline(journal) => Some(append(journal, &records, lsn)),
            JournalPlace::Thread(jobs, _) => {
                // The thread ends only after a failure, which it has already reported.
                let _ = jobs.send(Job::Append(records, lsn));
                None
            }
        }
    }

    pub(crate) fn truncate(&mut self, seq: Seq) {
        match &mut self.place {
            JournalPlace::Inline(journal) => journal.truncate(seq.0),
            JournalPlace::Thread(jobs, _) => {
                let _ = jobs.send(Job::Truncate(seq));
            }
        }
    }

    pub(crate) fn purge(&mut self) {
        self.purges += 1;
        match &mut self.place {
            JournalPlace::Inline(journal) => journal.purge(),
            JournalPlace::Thread(jobs, _) => drop(jobs.send(Job::Purge)),
        }
    }

    pub(crate) fn is_purged(&self) -> bool {
        self.purged.load(Ordering::SeqCst) == self.purges
    }

    /// Number of groups that were synced.
    pub(crate) fn syncs(&self) -> u64 {
        if matches!(self.place, JournalPlace::Thread(..)) { self.commits } else { 0 }
    }

    /// Writes what is pending and makes the whole data directory durable. Nothing else may write to
    /// it any more.
    pub(crate) fn finish(self) {
        match self.place {
            JournalPlace::Inline(journal) => close(*journal),
            JournalPlace::Thread(jobs, thread) => {
                drop(jobs);
                // A panic would have aborted the process.
                let _ = thread.join();
            }
        }
    }
}

fn append(journal: &mut Journal, records: &[Record], lsn: Lsn) -> io::Result<Lsn> {
    records::append(journal, records).map(|()| lsn)
}

/// Returns the next job, or `None` when the channel is closed.
fn next_job(jobs: &Receiver<Job>, journal: &mut Journal) -> io::Result<Option<Job>> {
    match jobs.recv_timeout(Duration::from_nanos(IDLE_NANOS)) {
        Err(RecvTimeoutError::Timeout) => journal.mark_durable().map(|()| jobs.recv().ok()),
        received => Ok(received.ok()),
    }
}

fn write_journal(mut journal: Journal, jobs: &Receiver<Job>, done: &UnboundedSender<Done>) {
    loop {
        let result = match next_job(jobs, &mut journal) {
            Ok(None) => return close(journal),
            Ok(Some(Job::Truncate(seq))) => {
                journal.truncate(seq.0);
                continue;
            }
            Ok(Some(Job::Purge)) => {
                journal.purge();
                continue;
            }
            Ok(Some(Job::Append(records, lsn))) => append(&mut journal, &records, lsn),
            Err(error) => Err(error),
        };
        let failed = result.is_err();
        if done.send(Done::Journal(result)).is_err() || failed {
            return;
        }
    }
}

fn close(journal: Journal) {
    if let Err(error) = journal.close() {
        error!("the last writes may not be durable: {error}");
    }
}

/// Reads blocks of stored checkpoints for peers. Each peer has its own thread, which starts with
/// its first request, so that one with many requests does not delay the others.
pub(crate) struct BlockServer {
    reader: Reader,
    links: Links,
    done: UnboundedSender<Done>,
    requests: BTreeMap<ReplicaId, SyncSender<Digest>>,
}

impl BlockServer {
    pub(crate) fn new(reader: Reader, links: Links, done: UnboundedSender<Done>) -> Self {
        Self { reader, links, done, requests: BTreeMap::new() }
    }

    pub(crate) fn serve(&mut self, to: Principal, digest: Digest) {
        let Principal::Replica(id) = to else { return };
        if !self.requests.contains_key(&id) {
            match self.start(id) {
                Ok(requests) => drop(self.requests.insert(id, requests)),
                Err(error) => warn!("cannot read blocks for replica {id}: {error}"),
            }
        }
        // If the queue is full, the peer sends its request again.
        let _ = self.requests.get(&id).map(|requests| requests.try_send(digest));
    }

    fn start(&self, peer: ReplicaId) -> io::Result<SyncSender<Digest>> {
        let (requests, receiver) = sync_channel(SERVE_MAX);
        let (reader, links, done) = (self.reader.clone(), self.links.clone(), self.done.clone());
        let run = move || serve_blocks(peer, &receiver, &reader, &links, &done);
        Builder::new().name(format!("blocks-{peer}")).spawn(run)?;
        Ok(requests)
    }
}

fn serve_blocks(
    peer: ReplicaId,
    requests: &Receiver<Digest>,
    reader: &Reader,
    links: &Links,
    done: &UnboundedSender<Done>,
) {
    let mut uncharged = 0;
    for digest in requests {
        // Blocks are read only as fast as the peer receives them.
        while links.waiting(Principal::Replica(peer)) > UNSENT_BYTES_MAX {
            sleep(UNSENT_PAUSE);
        }
        let (answer, cost) = reader.answer(&digest);
        match answer {
            Ok(Some(data)) => links.send(To::One(Principal::Replica(peer)), &Message::Data(data)),
            Ok(None) => {}
            Err(error) => warn!("cannot read block {digest} for replica {peer}: {error}"),
        }
        uncharged += cost;
        if uncharged >= CHARGED_BYTES {
            // The replica may have stopped.
            let _ = done.send(Done::Served(peer, std::mem::take(&mut uncharged)));
        }
    }
}
