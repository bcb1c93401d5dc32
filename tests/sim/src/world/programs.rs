//! Runs in which programs with handles use the mounts, in place of a workload's operations.

use std::sync::Arc;

use bftfs_adversary::Role;
use bftfs_file_client::{BehindSettings, ClientHost, FileClient};
use bftfs_fs::FileSystem;
use bftfs_proto::client::{Client, ClientInput};
use bftfs_proto::config::{self, BATCH_BYTES_MAX, CHECKPOINT_INTERVAL_SEQS, Cluster, LEASE_NANOS};
use bftfs_proto::level::LEVEL;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{ClientId, View};
use fastrand::Rng;

use crate::cast::{Choices, Company, STALLING};
use crate::clock::{MILLI, SimClock};
use crate::faults::FaultPlan;
use crate::handles::{Command, MountPlan, Programs, SESSION_NANOS, Schedule};
use crate::invariants::Violation;
use crate::workload::{DiariesLoad, Workload};

use super::setup::signer;
use super::tap::Tap;
use super::{Event, FAULTS_NANOS, Mount, World};

/// The memory of a mount for its cache, and for delegated files.
const MEMORY_BYTES: u32 = 16 << 20;
/// One seed of so many has four replicas. The others have one, which costs far less.
const REPLICATED_SEEDS: u64 = 8;
/// In one seed of so many, the mounts have `async_append`.
const APPENDING_SEEDS: u64 = 9;
/// In one of so many, they have `async_write`.
const WRITING_SEEDS: u64 = 13;
/// One seed of so many checks what has returned.
const RETURNS_SEEDS: u64 = 3;
/// The last level at which a session that expires leaves no record.
const UNRECORDED_LEVEL: u32 = 5;
/// Of so many runs that check what has returned, one has that level.
const OLD_LEVEL_RUNS: u8 = 5;
/// Of so many runs with several replicas, one has none that fails.
const SOUND_RUNS: u8 = 4;
/// How long the roles that stall are played in the workload `timed`: twice the time after which a
/// replica that recovers is granted views again.
const LONG_ATTACK_NANOS: u64 = 20 * 60_000 * MILLI;
/// The same for other roles. They send much more, and have no plans.
const SHORT_ATTACK_NANOS: u64 = 60_000 * MILLI;
/// The longest delay of a message on a timely network, beside half of the typical one.
const TIMELY_DELAY_NANOS: u64 = 5 * MILLI;
/// Clocks that begin with this error drift no further apart in a long run than replicas tolerate.
pub(super) const TIMED_SKEW_NANOS: u64 = 250 * MILLI;

/// Gives sessions and leases the times of the product.
fn real_times(cluster: &mut Cluster) {
    (cluster.session_nanos, cluster.lease_nanos) = (config::SESSION_NANOS, LEASE_NANOS);
}

/// The same, and its sizes.
pub(super) fn as_product(cluster: &mut Cluster) {
    real_times(cluster);
    (cluster.batch_bytes, cluster.bulk_bytes) = (BATCH_BYTES_MAX, config::UNOFFERED_BYTES_MAX);
}

fn short_sessions(cluster: &mut Cluster) {
    (cluster.session_nanos, cluster.lease_nanos) = (SESSION_NANOS, LEASE_NANOS);
}

fn plain_service() -> DiariesLoad {
    DiariesLoad::on(FileSystem { root_mode: 0o777, ..FileSystem::new(1 << 40, 1 << 30) }, false)
}

impl World<DiariesLoad> {
    /// Creates the world of `seed` for the workload `handles`.
    #[must_use]
    pub fn with_handles(seed: u64, choices: &Choices) -> Self {
        let mut rng = Rng::with_seed(seed);
        let of_programs = rng.fork();
        let replicas = if seed.is_multiple_of(REPLICATED_SEEDS) { 4 } else { 1 };
        let rough = FaultPlan::of(&mut rng, choices.replicas.or(Some(replicas)));
        let fail = rough.replicas > 1 && (rng.u8(0..SOUND_RUNS) > 0 || choices.role.is_some());
        let options = (seed.is_multiple_of(APPENDING_SEEDS), seed.is_multiple_of(WRITING_SEEDS));
        let checks_returns = seed % RETURNS_SEEDS == 1 && !choices.write_behind;
        // Loggers hardly ever lose an append at a later level.
        let is_old = checks_returns && rng.u8(0..OLD_LEVEL_RUNS) == 0
            || seed.is_multiple_of(2 * APPENDING_SEEDS);
        let programs = if checks_returns {
            let session_nanos = if fail { config::SESSION_NANOS } else { SESSION_NANOS };
            Programs::returns(of_programs, fail, (session_nanos, !is_old), choices.events)
        } else {
            Programs::new(of_programs, fail, options, choices)
        };
        let workload = plain_service().at_level(if is_old { UNRECORDED_LEVEL } else { LEVEL });
        let crash_mean = if fail { rough.crash_mean } else { 0 };
        let plan = FaultPlan { checkpoint_interval: 64, crash_mean, ..rough.calm() };
        let choices = Choices { liars: if fail { choices.liars } else { Some(0) }, ..*choices };
        // A short session has no room for the time by which a faulty primary can age it.
        let tune = if fail { real_times } else { short_sessions };
        let mut world =
            Self::with_service((seed, &mut rng), &choices, &plan, programs, (workload, 0), tune);
        // What is promised of atime holds only if clocks agree.
        world.nodes.iter_mut().for_each(|node| node.set_clock(SimClock::default()));
        world
    }

    /// Creates the world of `seed` for the workload `timed`.
    #[must_use]
    pub fn timed(seed: u64, choices: &Choices) -> Self {
        let company = Company::of(seed, choices);
        if company != Company::Liar {
            return Self::on_sites(seed, choices, company);
        }
        let mut rng = Rng::with_seed(seed);
        let any = Role::ALL[rng.usize(..Role::ALL.len())];
        let drawn = if rng.bool() { Role::Staller } else { any };
        let role = choices.role.unwrap_or(drawn);
        let is_long = STALLING.contains(&role);
        let attack_nanos = if is_long { LONG_ATTACK_NANOS } else { SHORT_ATTACK_NANOS };
        let schedule = Schedule::after_faults(FAULTS_NANOS, attack_nanos);
        let programs = Programs::timed(rng.fork(), schedule, choices.events);
        let rough = FaultPlan::of(&mut rng, choices.replicas.or(Some(4)));
        let plan = FaultPlan {
            checkpoint_interval: CHECKPOINT_INTERVAL_SEQS,
            delay_max: rough.delay_max.min(TIMELY_DELAY_NANOS),
            skew: rough.skew.min(TIMED_SKEW_NANOS),
            stalls: 0,
            ..rough
        };
        let choices = Choices { role: Some(role), ..*choices };
        let service = (plain_service(), 0);
        Self::with_service((seed, &mut rng), &choices, &plan, programs, service, as_product)
    }

    /// The cluster file has the keys of so many `rogues`, for which the caller acts.
    pub(super) fn with_service(
        (seed, rng): (u64, &mut Rng),
        choices: &Choices,
        plan: &FaultPlan,
        programs: Programs,
        (workload, rogues): (DiariesLoad, u32),
        tune: fn(&mut Cluster),
    ) -> Self {
        let mounts = programs.mounts();
        let plan = FaultPlan {
            clients: u32::try_from(mounts.len()).expect("there are few mounts"),
            mounts: 1,
            sync_max: 2 * MILLI,
            work_takes_time: false,
            ..*plan
        };
        let choices = Choices { rogues: Some(rogues), faulty: Some(0), ..*choices };
        let mut world = Self::without_mounts((seed, rng), &choices, plan, workload, tune);
        let early = mounts.into_iter().take(programs.late_mount.unwrap_or(usize::MAX));
        (0..).zip(early).for_each(|(id, plan)| world.mount_as(Mount(id), plan, rng.u64(..)));
        Self { programs: Some(programs), rogues: Vec::new(), ..world }
    }
}

impl<W: Workload> World<W> {
    /// The times of a run of the workload `timed`.
    pub(super) fn schedule(&self) -> Option<Schedule> {
        self.programs.as_ref()?.schedule
    }

    fn mount_as(&mut self, id: Mount, plan: MountPlan, nonce: u64) {
        let name = ClientId(id.0 + 1);
        let mut known = self.cluster.clone();
        if plan.is_idle {
            // Otherwise the core's client would keep the session, and hide a renewal that stops.
            known.session_nanos *= 100;
        }
        let mut client = Client::new(known, name, signer(1, name.0), nonce, self.client_clock(id));
        if plan.policy.caches {
            client = client.with_cache(Arc::new(self.workload.service()), MEMORY_BYTES as usize);
        }
        let mut files = FileClient::new(BehindSettings {
            delegates: plan.delegates,
            write_behind: plan.write_behind,
            commit_nanos: 1000 * MILLI,
            patience_nanos: plan.timeout_nanos,
            bytes_max: MEMORY_BYTES.into(),
        });
        if plan.async_append {
            files.enable_async_append();
        }
        if plan.async_write {
            files.enable_async_write();
        }
        #[cfg(feature = "faults")]
        let files = files.breaking(self.choices.file_fault);
        client.set_urgent(bftfs_fs::is_urgent);
        let host = ClientHost::new(Tap::new(client, true), files, plan.timeout_nanos);
        self.addresses.insert(id, name);
        self.clients.insert(id, (host, None));
    }

    /// Carries out what the programs do now, and sets their timer.
    pub(super) fn run_programs(&mut self) -> Result<(), Violation> {
        if self.programs.is_some() {
            self.note_faults();
        }
        while let Some(programs) = &mut self.programs
            && let Some((mount, command)) = programs.poll(self.now)?
        {
            self.obey(Mount(u32::try_from(mount).expect("there are few mounts")), command)?;
        }
        if let Some(due) = self.programs.as_ref().map(Programs::due) {
            // No other event has the number 0.
            self.events.remove(&(std::mem::replace(&mut self.programs_due, due), 0));
            self.events.insert((due, 0), Event::Wake);
        }
        Ok(())
    }

    fn note_faults(&mut self) {
        let first = self.cluster.primary(View(0));
        let view = |id| self.node(id).replica().map(Replica::view);
        let has_left = self.correct().any(|id| view(id) > Some(View(0)));
        let lacks_primary = has_left || !self.is_correct(first) || self.node(first).is_down();
        let has_liar = !self.cast.liars.is_empty();
        self.programs.iter_mut().for_each(|it| it.note_faults(has_liar, lacks_primary));
    }

    fn obey(&mut self, id: Mount, command: Command) -> Result<(), Violation> {
        match command {
            Command::Start(ticket, call, policy) => {
                self.step_files(id, |files, now, of| files.start(now, ticket, (call, policy), of))
            }
            Command::Cancel(ticket) => {
                self.step_files(id, |files, now, of| files.cancel(now.mono, ticket, of))
            }
            Command::Close(open, is_sought) => {
                self.step_files(id, |files, now, of| files.close(now.mono, open, is_sought, of))
            }
            Command::Drained(question) => {
                self.step_files(id, |files, now, of| files.drained(now.mono, question, of))
            }
            Command::Mount => {
                let plan = self.programs.as_ref().map(|all| all.mounts()[id.0 as usize]);
                plan.into_iter().for_each(|plan| self.mount_as(id, plan, self.now));
                None
            }
            Command::Kill => self.clients.remove(&id).map(drop),
            Command::Reconnect => {
                let mut replicas = self.cluster.ids();
                return replicas
                    .try_for_each(|to| self.step_client(id, ClientInput::Connected(to)));
            }
        };
        self.drain_client(id)
    }
}
