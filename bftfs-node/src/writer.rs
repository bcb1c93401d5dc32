//! The threads that wait for the disk, so that the core does not have to.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::Duration;

use bftfs_net::{Durability, Links};
use bftfs_proto::codec;
use bftfs_proto::config::{FETCH_BLOCKS_MAX, RECORD_BYTES_MAX};
use bftfs_proto::engine::{Record, Snapshots, To};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::{Lsn, Principal, ReplicaId, Seq};
use bftfs_state::Digest;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{error, warn};

use crate::disk::{BASE_FORMAT, DataError, IdentityFile, Owner, SEGMENT_BYTES, format_at};
use crate::journal::{Encode, Entry, Journal, Keep};
use crate::store::{NewCheckpoint, Reader, Store};

/// Maximum number of queued block requests of a peer. More than it sends at once.
const SERVE_MAX: usize = 2 * FETCH_BLOCKS_MAX;
/// Unsent bytes for a peer above which no more blocks are read for it.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// Interval at which that is checked again.
const UNSENT_PAUSE: Duration = Duration::from_millis(2);
/// Bytes that are read for a peer before the core is told.
const CHARGED_BYTES: u64 = 1 << 20;
/// Idle time after which the journal records that all groups are durable.
const JOURNAL_IDLE: Duration = Duration::from_millis(50);
/// Idle time after which the store frees disk space and syncs fetched blocks on its own.
const STORE_IDLE: Duration = Duration::from_secs(1);

/// Number of kinds of records of which the latest is kept; see [`measure`].
const LATEST_KINDS: u64 = 6;
const _: () = assert!(
    (LATEST_KINDS + 1) * RECORD_BYTES_MAX as u64 <= SEGMENT_BYTES / 2,
    "half a segment must hold any record and the latest one of each kind"
);

/// The result of a thread's work.
#[derive(Debug)]
pub(crate) enum Done {
    /// All records up to this one are durable.
    Journal(io::Result<Lsn>),
    /// The checkpoint with this sequence number is stored.
    Store(io::Result<Seq>),
    /// The data directory has the format of the agreed level.
    Format(Result<(), DataError>),
    /// So many bytes were read for this replica.
    Served(ReplicaId, u64),
}

enum Job {
    Append(Vec<Record>, Lsn),
    Truncate(Seq),
}

/// Writes the journal. With durability `sync` it has its own thread, because every write waits for
/// the disk. Otherwise it writes directly, because that is faster than switching threads.
pub(crate) struct JournalWriter {
    place: JournalPlace,
    commits: u64,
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
        let place = match durability {
            Durability::Replicated => JournalPlace::Inline(Box::new(journal)),
            Durability::Sync => {
                let (sender, jobs) = channel();
                let run = move || write_journal(journal, &jobs, &done);
                JournalPlace::Thread(sender, Builder::new().name("journal".into()).spawn(run)?)
            }
        };
        Ok(Self { place, commits: 0 })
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
    let entries: Vec<_> = records.iter().map(measure).collect();
    journal.append_records(&entries).map(|()| lsn)
}

pub(crate) fn entry(record: &Record) -> Entry {
    measure(record).to_entry()
}

/// A record with the size of its encoding.
struct Measured<'a> {
    record: &'a Record,
    keep: Keep,
    size: usize,
}

impl Encode for Measured<'_> {
    fn keep(&self) -> Keep {
        self.keep
    }

    fn size(&self) -> usize {
        self.size
    }

    fn encode(&self, bytes: &mut [u8]) {
        let written = postcard::to_slice(self.record, bytes).map(|written| written.len());
        assert_eq!(written, Ok(self.size), "the record was measured");
    }
}

fn measure(record: &Record) -> Measured<'_> {
    let keep = match record {
        Record::Accepted { seq, .. }
        | Record::Prepared { seq, .. }
        | Record::Learned { seq, .. } => Keep::Until(seq.0),
        Record::Reaccepted(vote) => Keep::Until(vote.seq.0),
        Record::Stable(..) => Keep::Latest(0),
        Record::View(_) => Keep::Latest(1),
        Record::NewView(_) => Keep::Latest(2),
        Record::Claimed(..) => Keep::Latest(3),
        Record::Recovery(_) => Keep::Latest(4),
        Record::Members(..) => Keep::Latest(5),
    };
    Measured { record, keep, size: codec::size(record) }
}

/// Returns the next job, or `None` when the channel is closed. After each `pause` without a job it
/// calls `on_idle`, until that returns false.
fn next_job<T>(
    jobs: &Receiver<T>,
    pause: Duration,
    mut on_idle: impl FnMut() -> io::Result<bool>,
) -> io::Result<Option<T>> {
    loop {
        match jobs.recv_timeout(pause) {
            Ok(job) => return Ok(Some(job)),
            Err(RecvTimeoutError::Disconnected) => return Ok(None),
            Err(RecvTimeoutError::Timeout) if on_idle()? => {}
            Err(RecvTimeoutError::Timeout) => return Ok(jobs.recv().ok()),
        }
    }
}

fn write_journal(mut journal: Journal, jobs: &Receiver<Job>, done: &UnboundedSender<Done>) {
    loop {
        let result = match next_job(jobs, JOURNAL_IDLE, || journal.mark_durable().map(|()| false)) {
            Ok(None) => return close(journal),
            Ok(Some(Job::Truncate(seq))) => {
                journal.truncate(seq.0);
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

enum StoreJob {
    Checkpoint(Box<Snapshots>),
    RaiseFormat(u32),
}

/// Writes checkpoints on its own thread.
pub(crate) struct StoreWriter {
    jobs: Sender<StoreJob>,
    thread: JoinHandle<()>,
    /// The format that the data directory has at least before the next checkpoint is written.
    format: u32,
}

impl StoreWriter {
    pub(crate) fn start(
        mut store: Store,
        data: PathBuf,
        owner: Owner,
        done: UnboundedSender<Done>,
    ) -> io::Result<Self> {
        let (jobs, receiver) = channel();
        let run = move || {
            loop {
                let result = match next_job(&receiver, STORE_IDLE, || store.reclaim().and(Ok(true)))
                {
                    Ok(None) => break,
                    Ok(Some(StoreJob::Checkpoint(snapshots))) => {
                        Done::Store(write_checkpoint(&mut store, &snapshots))
                    }
                    Ok(Some(StoreJob::RaiseFormat(format))) => {
                        Done::Format(IdentityFile::raise(&data, &owner, format))
                    }
                    Err(error) => Done::Store(Err(error)),
                };
                let failed = matches!(result, Done::Store(Err(_)) | Done::Format(Err(_)));
                if done.send(result).is_err() || failed {
                    // The replica reads until it has stopped, and a closed store looks damaged.
                    return receiver.iter().for_each(drop);
                }
            }
            if let Err(error) = store.close() {
                warn!("the next start takes longer: {error}");
            }
        };
        let thread = Builder::new().name("store".into()).spawn(run)?;
        Ok(Self { jobs, thread, format: BASE_FORMAT })
    }

    /// Gives the data directory the format of a level that is agreed and cannot be undone.
    pub(crate) fn follow_level(&mut self, level: u32) {
        if self.format < format_at(level) {
            self.format = format_at(level);
            self.send(StoreJob::RaiseFormat(self.format));
        }
    }

    pub(crate) fn write(&self, snapshots: Box<Snapshots>) {
        self.send(StoreJob::Checkpoint(snapshots));
    }

    fn send(&self, job: StoreJob) {
        // The thread takes jobs until `finish`.
        let _ = self.jobs.send(job);
    }

    pub(crate) fn finish(self) {
        drop(self.jobs);
        let _ = self.thread.join();
    }
}

fn write_checkpoint(store: &mut Store, snapshots: &Snapshots) -> io::Result<Seq> {
    let seq = snapshots.root.seq;
    store.write_checkpoint(&NewCheckpoint {
        seq: seq.0,
        meta: &codec::encode(&snapshots.root),
        added: &snapshots.added,
        freed: &snapshots.freed,
        trees: &snapshots.trees,
        rewrite: snapshots.rewrite,
    })?;
    Ok(seq)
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
        let (read, cost) = reader.get_with_cost(&digest);
        match read {
            Ok(Some(bytes)) => {
                let to = To::One(Principal::Replica(peer));
                links.send(to, &Message::Data(Data::Block(digest, bytes)));
            }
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
