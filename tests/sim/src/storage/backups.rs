//! A backup that slowly reads a held checkpoint, and a restore from it. The files of real backups
//! are not simulated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bftfs_proto::message::StateRoot;
use bftfs_proto::types::Seq;
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::{Block, Met};
use bftfs_store::data::{self, Fill};
use bftfs_store::{DataError, HeldCheckpoint, LoadedCheckpoint, Store};
use bytes::Bytes;

use super::checks::{local_blocks, walk};
use super::machine::{BUCKET, End};
use super::plan::KIB;
use super::programs::Program;
use super::runtime::SimRuntime;
use super::world::StorageWorld;
use crate::clock::MILLI;
use crate::coverage::Ordeal;
use crate::invariants::Violation;

pub(super) struct Backup {
    at: usize,
    /// Identifies the process that holds the checkpoint.
    runtime: Arc<SimRuntime>,
    held: HeldCheckpoint,
    root: StateRoot,
    /// When it reads the blocks.
    due: u64,
    digests: Vec<Digest>,
    /// The blocks that were on the local disk at first.
    local: BTreeSet<Digest>,
    /// The programs with their files at the checkpoint.
    programs: [Program; 2],
}

impl StorageWorld {
    /// Pauses the programs, has a replica store a checkpoint with all their calls, and holds that.
    pub(super) fn begin_backup(&mut self, nanos: u64) -> Result<Option<Backup>, Violation> {
        let (at, mut backup) = (self.rng.usize(..self.machines.len()), None);
        self.is_paused = true;
        self.run(50 * MILLI)?;
        let is_quiet = self.programs.iter().all(|program| program.call.is_none());
        self.with_process(at, |process| {
            process.host.certifier.request();
            Ok(())
        })?;
        self.run(400 * MILLI)?;
        self.is_paused = false;
        let (local, due, programs) =
            (local_blocks(&self.machines[at].device), self.now + nanos, self.programs.clone());
        self.with_process(at, |process| {
            let (certifier, runtime) = (&process.host.certifier, process.runtime.clone());
            let asked = certifier.requests();
            if is_quiet
                && asked.requested > 0
                && asked.served == asked.requested
                && let Some(held) = process.blocks.hold().filter(|held| held.seq() >= asked.seq)
                && let Some((root, _)) = certifier.certificate(Seq(held.seq()))
                && let blocks = walk(&process.reader, &[root.service])
                && !blocks.iter().any(|block| matches!(block.met, Met::Unreadable(_)))
            {
                let digests = blocks.iter().map(|block| block.digest).collect();
                process.was_short = false;
                backup = Some(Backup { at, runtime, held, root, due, digests, local, programs });
            }
            Ok(())
        })?;
        Ok(backup.inspect(|it| self.note(at, &format!("holds checkpoint {}", it.root.seq))))
    }

    /// Returns the backup until it is over.
    ///
    /// I53 (backups): a held block can be read, unless its disk or bucket has failed, or it was on
    /// a disk that ran short.
    pub(super) fn continue_backup(&mut self, backup: Backup) -> Result<Option<Backup>, Violation> {
        let machine = &self.machines[backup.at];
        let process =
            machine.process.as_ref().filter(|it| Arc::ptr_eq(&it.runtime, &backup.runtime));
        let Some(process) = process else { return Ok(None) };
        let was_short = process.was_short;
        if self.now < backup.due {
            return Ok(Some(backup));
        }
        let has_failed = machine.is_harmed || machine.bucket.server().outage.is_some();
        let mut blocks = BTreeMap::new();
        self.with_process(backup.at, |_| {
            for digest in &backup.digests {
                match backup.held.read(digest) {
                    Ok(bytes) => drop(blocks.insert(*digest, bytes)),
                    Err(_) if has_failed || was_short && backup.local.contains(digest) => {}
                    Err(error) => return Err(format!("I53: a backup fails: {error}").into()),
                }
            }
            Ok(())
        })?;
        if backup.digests.iter().all(|digest| blocks.contains_key(digest)) {
            self.seen.insert(Ordeal::Backup);
            if self.plan.restores && self.seen.insert(Ordeal::Restore) {
                self.programs = backup.programs;
                self.restore(backup.root, blocks)?;
            }
        }
        Ok(None)
    }

    /// As `bftfs-node restore` on new machines, which may lose power meanwhile.
    fn restore(
        &mut self,
        root: StateRoot,
        blocks: BTreeMap<Digest, Bytes>,
    ) -> Result<(), Violation> {
        let (mut sessions, members) = (Tree::new().seal(), root.digest(&self.cluster.id));
        let root = StateRoot { seq: Seq(0), sessions: sessions.root, members, ..root };
        let checkpoint = LoadedCheckpoint {
            seq: 0,
            meta: codec::encode(&root),
            roots: vec![root.sessions, root.service],
        };
        sessions.added.extend(blocks.into_iter().map(|(digest, bytes)| Block { digest, bytes }));
        let write = &mut |store: &mut Store| {
            store.import(checkpoint.clone(), sessions.added.iter().cloned().map(Ok))
        };
        self.begin_anew();
        for machine in &mut self.machines {
            if self.plan.encrypts_at(self.now) {
                machine.set_line(true);
            }
            machine.device.files().fuse = self.rng.bool().then(|| self.rng.u32(..120));
            while let Some((end, _)) = machine.run(|machine| {
                let (site, owner) = (machine.site(self.now).0, machine.owner(&self.cluster));
                let fill = Fill { write, cold: machine.options.cold.then(|| Path::new(BUCKET)) };
                match data::format_with(&site, &owner, &machine.options, &[], Some(fill)) {
                    // The power has failed just after the last attempt was complete.
                    Ok(()) | Err(DataError::Taken(_)) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            })? {
                machine.device.files().total_bytes += u64::from(end == End::NoRoom) * 2000 * KIB;
            }
            // The operator sees to it that the reserve is free, and room for the journal.
            let mut files = machine.device.files();
            files.total_bytes += (2 * self.plan.reserve_bytes).saturating_sub(files.free_bytes());
            files.fuse = None;
        }
        self.log.note(self.now, "the cluster is restored".into());
        Ok(())
    }
}
