//! One run of a replica: the driver of a real host, journal and store, as in `bftfs-node`.

use std::error::Error;
use std::panic::resume_unwind;
use std::sync::{Arc, mpsc};

use bftfs_fs::policy::{PolicyOutput, TICK_NANOS};
use bftfs_fs::{DiskSpace, FileSystem};
use bftfs_host::ReplicaHost;
use bftfs_proto::Digest;
use bftfs_proto::engine::{Input, Record, Release, To};
use bftfs_proto::message::{Message, StateRoot};
use bftfs_proto::types::{Lsn, Now, Principal, Seq};
use bftfs_state::OpenError;
use bftfs_store::data::{Opened, note_promises_ended};
use bftfs_store::disk::Disk;
use bftfs_store::journal::{IDLE_NANOS, Journal};
use bftfs_store::writer::StoreWriter;
use bftfs_store::{Fatal, Reader, Site, StoreBlocks, records};
use tokio::sync::mpsc::UnboundedReceiver;

use super::runtime::{Exit, SimRuntime};
use crate::clock::MILLI;

/// The time that a write of the journal takes.
const SYNC_NANOS: u64 = 2 * MILLI;

/// Why a process ends.
pub(super) type Failure = Box<dyn Error>;

/// Unwinds the stack of a replica that cannot load this page.
pub(super) struct Relaunch(pub(super) Digest);

pub(super) fn on_fatal(fatal: &Fatal) -> ! {
    match fatal {
        Fatal::Page(OpenError::Missing(page) | OpenError::Mismatch(page)) => {
            resume_unwind(Box::new(Relaunch(*page)))
        }
        Fatal::Page(error) => panic!("{error}"),
        Fatal::Index { why, .. } => resume_unwind(Box::new(Exit(why.clone()))),
    }
}

/// What a replica has done, for the network and the checkers.
pub(super) enum Deed {
    Sent(To, Message),
    /// A later group or the file `kept` now shows that the journal's earlier groups were durable.
    Journaled,
    Fetched,
    Stored(StateRoot),
}

pub(super) struct Process {
    pub(super) host: ReplicaHost<FileSystem>,
    pub(super) blocks: StoreBlocks,
    pub(super) reader: Reader,
    pub(super) runtime: Arc<SimRuntime>,
    pub(super) deeds: Vec<Deed>,
    /// Whether the disk was short at any moment since the last backup began.
    pub(super) was_short: bool,
    disk: Disk,
    pub(super) journal: Journal,
    /// The group that is being written. It is durable at `journal_at`; without one, the journal is
    /// idle from then on.
    group: Option<(Vec<Record>, Lsn)>,
    journal_at: u64,
    tick_at: u64,
    writer: StoreWriter,
    storing: Vec<StateRoot>,
    stored: mpsc::Receiver<std::io::Result<Seq>>,
    damaged: UnboundedReceiver<Digest>,
}

impl Process {
    pub(super) fn new(
        host: ReplicaHost<FileSystem>,
        opened: Opened,
        site: &Site,
        runtime: Arc<SimRuntime>,
    ) -> Result<Self, Failure> {
        let Opened { journal, mut store, .. } = opened;
        let (done, stored) = mpsc::channel();
        Ok(Self {
            host,
            blocks: store.blocks(),
            reader: store.reader(),
            damaged: store.take_damaged().expect("it is taken only here"),
            writer: StoreWriter::start(store, site, move |stored| drop(done.send(stored)))?,
            runtime,
            deeds: Vec::new(),
            was_short: false,
            disk: site.disk.clone(),
            journal,
            group: None,
            journal_at: u64::MAX,
            tick_at: 0,
            storing: Vec::new(),
            stored,
        })
    }

    /// Whether the journal has a group, written or being written, that `kept` does not cover.
    pub(super) fn has_open_tail(&self) -> bool {
        self.journal_at != u64::MAX
    }

    /// When [`Self::wake`] is due.
    pub(super) fn due(&self) -> u64 {
        let timeout = self.host.poll_timeout().map_or(u64::MAX, |due| due.0);
        timeout.min(self.journal_at).min(self.tick_at).min(self.runtime.due())
    }

    pub(super) fn wake(&mut self, now: Now) -> Result<(), Failure> {
        self.runtime.step();
        if self.journal_at <= now.mono.0 {
            if let Some((group, last)) = self.group.take() {
                records::append(&mut self.journal, &group)?;
                self.host.on_durable(last);
                self.journal_at = now.mono.0 + IDLE_NANOS;
            } else {
                self.journal.mark_durable()?;
                self.journal_at = u64::MAX;
            }
            self.deeds.push(Deed::Journaled);
        }
        if self.host.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.handle(now, Input::Timeout);
        }
        if self.tick_at <= now.mono.0 {
            self.tick_at = now.mono.0 + TICK_NANOS;
            let outputs = self.host.tick(now);
            self.submit(now, outputs);
            if self.damaged.is_empty() {
                self.host.repeat_repairs(now.mono);
            }
        }
        Ok(())
    }

    pub(super) fn handle(&mut self, now: Now, input: Input) {
        self.runtime.agree(|| self.host.handle(now, input));
    }

    fn submit(&mut self, now: Now, outputs: impl IntoIterator<Item = PolicyOutput>) {
        for output in outputs {
            if let PolicyOutput::Submit(request) = output {
                self.handle(now, Input::Message(self.host.own_client(), *request));
            }
        }
    }

    /// Does all that follows from the last inputs and steps.
    pub(super) fn settle(&mut self, now: Now) -> Result<(), Failure> {
        loop {
            self.was_short |= self.host.disk().space == DiskSpace::Scarce;
            self.flush(now);
            if self.host.needs_measuring() {
                let outputs = self.host.follow_policy(now);
                self.submit(now, outputs);
            } else if self.host.certifier.is_due() {
                let outputs = self.host.serve_backups(now);
                self.submit(now, outputs);
            } else if let Ok(stored) = self.stored.try_recv() {
                self.handle(now, Input::CheckpointDurable(stored?));
                self.deeds.push(Deed::Stored(self.storing.remove(0)));
            } else if let Some(block) = self.blocks.try_arrival() {
                self.handle(now, Input::Arrived(block));
            } else if self.host.accepts_damage_reports()
                && let Ok(block) = self.damaged.try_recv()
            {
                self.handle(now, Input::Damaged(block));
            } else {
                return Ok(());
            }
        }
    }

    fn flush(&mut self, now: Now) {
        self.runtime.agree(|| self.host.collect(|_, _| {}));
        if let Some(group) = self.host.take_records() {
            (self.group, self.journal_at) = (Some(group), now.mono.0 + SYNC_NANOS);
        }
        for release in self.host.release() {
            match release {
                Release::Send(to, message) => self.deeds.push(Deed::Sent(to, message)),
                Release::Truncate(seq) => self.journal.truncate(seq.0),
                Release::Checkpoint(snapshots) => {
                    self.deeds.extend(snapshots.rewrite.then_some(Deed::Fetched));
                    self.storing.push(snapshots.root);
                    self.writer.write(snapshots);
                }
                Release::Serve(to @ Principal::Replica(_), digest) => {
                    let block = self.reader.answer(&digest).0.ok().flatten();
                    self.deeds.extend(block.map(|it| Deed::Sent(To::One(to), Message::Data(it))));
                }
                Release::Serve(..) | Release::Close(..) | Release::Accuse(..) => {}
            }
        }
    }

    /// Ends as after SIGTERM.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.writer.finish();
        self.group.iter().try_for_each(|(group, _)| records::append(&mut self.journal, group))?;
        self.journal.close()?;
        if self.host.are_promises_over() {
            note_promises_ended(&self.disk);
        }
        Ok(())
    }
}
