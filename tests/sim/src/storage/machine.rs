//! A machine with its disk and its bucket, and the operator who starts its replica.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bftfs_fs::FileSystem;
use bftfs_fs::policy::ReplicaPolicy;
use bftfs_host::{HostSetup, Injected, RecoveryError, ReplicaHost};
use bftfs_proto::Digest;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::level::LEVEL;
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Setup;
use bftfs_proto::types::{ReplicaId, Seq};
use bftfs_store::device::Device as _;
use bftfs_store::disk::{Disk, IdentityFile};
use bftfs_store::{
    DataError, DataOptions, Owner, Site, SyncPolicy, data, records, remember_settings,
};
use fastrand::Rng;

use super::bucket::SimBucket;
use super::checks;
use super::device::SimDevice;
use super::plan::{KIB, Plan, SEGMENT_BYTES, signer};
use super::process::{Failure, Process, Relaunch, on_fatal};
use super::runtime::{Exit, STILL_WAITS, SimRuntime, clocks};
use crate::faults::StorageFault;
use crate::invariants::Violation;

const DATA: &str = "/data";
pub(super) const BUCKET: &str = "/bucket";

/// Why a process has ended, if that is no fault of the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    PowerCut,
    NoRoom,
    /// It starts again by itself, or once its bucket answers.
    Damage,
    /// Its operator must run `bftfs-node recover`.
    Refused,
}

pub(super) struct Machine {
    pub(super) id: ReplicaId,
    pub(super) device: SimDevice,
    pub(super) bucket: SimBucket,
    pub(super) options: DataOptions,
    pub(super) process: Option<Process>,
    /// When the process is woken, or started.
    pub(super) due: u64,
    /// Whether anything on its disk or in its bucket was ever damaged.
    pub(super) is_harmed: bool,
    /// [`Process::has_open_tail`] after the last step, which outlasts a crash.
    pub(super) has_open_tail: bool,
    /// Whether its journal has rotted with an open tail, and has not been written since. That can
    /// pass for a torn write.
    pub(super) may_lack_tail: bool,
    /// Whether its last process has ended for lack of room, and clients should have got ENOSPC.
    pub(super) is_overfull: bool,
    /// The batch that others reached while it was down, knowing of no shortage on its disk, until
    /// it has stored a checkpoint with that batch.
    pub(super) missed: Option<Seq>,
    /// Its newest checkpoint.
    pub(super) stored: Option<StateRoot>,
    /// The generation of the newest superblock before the last start.
    found_generation: u64,
    /// The page because of which the last process has ended.
    unreadable: Option<Digest>,
    rng: Rng,
}

impl Machine {
    pub(super) fn new(id: ReplicaId, plan: &Plan, mut rng: Rng) -> Self {
        let disk_bytes = plan.disk_bytes + rng.u64(..=plan.disk_spread_bytes);
        let device = SimDevice::new(disk_bytes, plan.fault.and_then(StorageFault::defect));
        let is_unsynced = plan.victim == Some(id) && rng.u8(..6) == 0;
        let pack_bytes = [1, 66, 100, 130, 200][rng.usize(..5)] * KIB;
        let options = DataOptions {
            segment_bytes: SEGMENT_BYTES,
            pack_bytes,
            dead_bytes: pack_bytes,
            clean_bytes: pack_bytes / 2,
            // A larger cache has several shards, among which blocks are divided at random.
            cache_bytes: rng.u64(..400) * KIB,
            page_bytes: rng.u64(..2) * 64 * KIB,
            changed_entries: 8 << rng.u8(..6),
            cold: rng.u8(..100) < plan.cold_percent,
            scrub_bytes_per_second: 2048 * KIB,
            others: plan.replicas > 1,
            ..DataOptions::new(if is_unsynced { SyncPolicy::AtStop } else { SyncPolicy::Always })
        };
        let bucket = SimBucket::new(device.clone(), Duration::from_nanos(plan.settle_nanos));
        Self {
            id,
            device,
            bucket,
            options,
            process: None,
            due: 0,
            is_harmed: is_unsynced,
            has_open_tail: false,
            may_lack_tail: false,
            is_overfull: false,
            missed: None,
            stored: None,
            found_generation: 0,
            unreadable: None,
            rng,
        }
    }

    pub(super) fn owner(&self, cluster: &Cluster) -> Owner {
        Owner { cluster: cluster.id, replica: self.id.0 }
    }

    /// The data directory, for a new process.
    pub(super) fn site(&mut self, nanos: u64) -> (Site, Arc<SimRuntime>) {
        let (device, runtime) =
            (Arc::new(self.device.clone()), Arc::new(SimRuntime::new(self.rng.fork(), nanos)));
        let (disk, bucket) =
            (Disk::new(device.clone(), Path::new(DATA)), Arc::new(self.bucket.clone()));
        self.bucket.server().follow_clock(runtime.clone());
        (Site { disk, tables: device, buckets: Some(bucket), runtime: runtime.clone() }, runtime)
    }

    /// Empties disk and bucket, and creates the data directory: of a new replica, or of one whose
    /// data `is_lost`.
    pub(super) fn format(&mut self, cluster: &Cluster, is_lost: bool) {
        self.device.files().calm_down();
        (self.process, self.unreadable, self.stored) = (None, None, None);
        self.is_harmed = self.options.durability == SyncPolicy::AtStop;
        (self.has_open_tail, self.may_lack_tail) = (false, false);
        self.device.remove_directory(Path::new(DATA)).expect("the disk works");
        self.bucket.server().objects.clear();
        self.bucket.server().forbids_plain = false;
        let begun = is_lost.then(|| records::entry(&Record::Recovery(Recovery::Begun)));
        let made =
            data::format(&self.site(0).0, &self.owner(cluster), &self.options, begun.as_slice());
        made.expect("an empty disk has room");
    }

    pub(super) fn start(
        &mut self,
        cluster: &Cluster,
        plan: &Plan,
        nanos: u64,
    ) -> Result<(), Failure> {
        let ((site, runtime), owner) = (self.site(nanos), self.owner(cluster));
        self.found_generation = checks::generation(&self.device);
        self.device.files().was_full = false;
        if self.options.cold {
            if plan.encrypts_at(nanos) {
                // The operator may lose the line once the directory remembers it.
                let found = IdentityFile::read(&site.disk, &owner)?;
                let has_line = !found.seal().encrypts || self.rng.bool();
                self.set_line(has_line);
            }
            remember_settings(&site.disk.sub("store"), Path::new(BUCKET))?;
        }
        let mut opened = data::open(&site, &owner, &self.options)?;
        if let Some(lost) = opened.lost.as_ref().filter(|_| !self.is_harmed) {
            return Err(lost.clone().into());
        }
        if !self.is_harmed {
            checks::counts(&opened)?;
        }
        let mut remains = opened.remains(&site.disk)?;
        remains.unreadable = self.unreadable.take().or(remains.unreadable);
        let [found, reported] = [remains.checkpoint, self.stored].map(|it| it.map(|root| root.seq));
        if found < reported && !self.is_harmed {
            return Err(format!("I53: checkpoint {reported:?} was stored, and is lost").into());
        }
        self.stored = remains.checkpoint;
        let (blocks, key) = (opened.store.blocks(), signer(self.id.0));
        blocks.serve(on_fatal);
        let policy =
            ReplicaPolicy::new(self.id, cluster.id, key.clone(), LEVEL, Some(plan.reserve_bytes));
        let setup = HostSetup {
            setup: Setup {
                cluster: cluster.clone(),
                me: self.id,
                signer: key,
                source: Arc::new(blocks.clone()),
            },
            service: FileSystem { founders: plan.replicas, ..FileSystem::new(1 << 40, 1 << 20) },
            store: Box::new(blocks),
            injected: Injected {
                replays_stored: plan.fault == Some(StorageFault::ReplayStored),
                ..Injected::default()
            },
        };
        let mut host = ReplicaHost::start(setup, remains, clocks(nanos))?;
        host.policy = Some(policy);
        self.process = Some(Process::new(host, opened, &site, runtime)?);
        self.is_overfull = false;
        Ok(())
    }

    /// Writes `encrypt = true` into the settings, or loses it. Neither allows a plain upload.
    pub(super) fn set_line(&self, has_line: bool) {
        let mut server = self.bucket.server();
        (server.has_line, server.forbids_plain) = (has_line, true);
    }

    pub(super) fn cut_power(&mut self) {
        (self.process, self.unreadable) = (None, None);
        self.device.files().reboot(&mut self.rng);
    }

    /// Runs code of the machine's process. Returns why and how that has ended, if it has.
    ///
    /// I56 (starts): a replica ends, or does not start, only because of its power, a full disk, or
    /// damage that was done to it. On a full disk it keeps no pack that it can do without.
    pub(super) fn run(
        &mut self,
        code: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<Option<(End, String)>, Violation> {
        let (mut end, why) = match catch_unwind(AssertUnwindSafe(|| code(self))) {
            Ok(Ok(())) if !self.device.files().is_off => return Ok(None),
            Ok(Ok(())) => (None, String::new()),
            Ok(Err(error)) => (self.excuse(&error), error.to_string()),
            Err(panic) => match (panic.downcast_ref(), panic.downcast_ref()) {
                (Some(Relaunch(page)), _) => {
                    self.unreadable = Some(*page);
                    (self.is_harmed.then_some(End::Damage), format!("page {page} is unreadable"))
                }
                (_, Some(Exit(why))) if why == STILL_WAITS && self.device.files().was_full => {
                    (Some(End::NoRoom), why.clone())
                }
                (_, Some(Exit(why))) => {
                    let is_troubled = self.is_harmed || self.bucket.server().outage.is_some();
                    (is_troubled.then_some(End::Damage), why.clone())
                }
                (None, None) => resume_unwind(panic),
            },
        };
        self.process = None;
        if self.device.files().is_off {
            self.cut_power();
            end = Some(End::PowerCut);
        } else if end == Some(End::NoRoom) && !self.is_harmed {
            checks::keeps_no_obsolete_pack(&self.device, self.found_generation)?;
        }
        match end {
            Some(end) => Ok(Some((end, why))),
            None if why.starts_with("I5") => Err(format!("{why}, at replica {}", self.id)),
            None => Err(format!("I56: replica {} ends: {why}", self.id)),
        }
    }

    fn excuse(&self, error: &Failure) -> Option<End> {
        let why = error.to_string();
        if self.device.files().was_full && why.contains("no storage space") {
            return Some(End::NoRoom);
        }
        if matches!(error.downcast_ref(), Some(RecoveryError::UnknownCheckpoint)) {
            return self.may_lack_tail.then_some(End::Refused);
        }
        // Both superblocks are damaged, or the checkpoint of a restore is.
        let is_refused = match error.downcast_ref() {
            Some(DataError::Damaged { path, .. }) => path.starts_with("/data/store"),
            _ => matches!(error.downcast_ref(), Some(RecoveryError::Checkpoint(_))),
        };
        let needs_bucket = self.bucket.server().outage.is_some() && why.contains("build the index");
        let end = if is_refused { End::Refused } else { End::Damage };
        (self.is_harmed && (is_refused || needs_bucket)).then_some(end)
    }
}
