//! Runs in which programs with handles use the mounts, in place of a workload's operations.

use std::sync::Arc;

use bftfs_fs::FileSystem;
use bftfs_fs::behind::BehindSettings;
use bftfs_fs::client::FileClient;
use bftfs_proto::client::{Client, ClientInput};
use bftfs_proto::config::{Cluster, LEASE_NANOS};
use bftfs_proto::types::ClientId;
use fastrand::Rng;

use crate::cast::Choices;
use crate::clock::{MILLI, SimClock};
use crate::faults::FaultPlan;
use crate::handles::{Command, MountPlan, Programs, SESSION_NANOS};
use crate::host::ClientHost;
use crate::invariants::Violation;
use crate::workload::{DiariesLoad, Workload};

use super::setup::signer;
use super::{Event, Mount, World};

/// The memory of a mount for its cache, and for delegated files.
const MEMORY_BYTES: u32 = 16 << 20;
/// One seed of so many has four replicas. The others have one, which costs far less.
const REPLICATED_SEEDS: u64 = 8;

impl World<DiariesLoad> {
    /// Creates the world of `seed` for the workload `handles`. Its replicas are correct and stay
    /// up: the programs know only of the troubles of their mounts.
    #[must_use]
    pub fn with_handles(seed: u64, choices: &Choices) -> Self {
        let mut rng = Rng::with_seed(seed);
        let programs = Programs::new(rng.fork(), choices.events);
        let mounts = programs.mounts();
        let replicas = if seed.is_multiple_of(REPLICATED_SEEDS) { 4 } else { 1 };
        let plan = FaultPlan {
            clients: u32::try_from(mounts.len()).expect("there are few mounts"),
            mounts: 1,
            checkpoint_interval: 64,
            sync_max: 2 * MILLI,
            work_takes_time: false,
            ..FaultPlan::of(&mut rng, choices.replicas.or(Some(replicas))).calm()
        };
        let choices = Choices { liars: Some(0), rogues: Some(0), faulty: Some(0), ..*choices };
        let workload = DiariesLoad::on(FileSystem::new(1 << 40, 1 << 30), false);
        let tune =
            |it: &mut Cluster| (it.session_nanos, it.lease_nanos) = (SESSION_NANOS, LEASE_NANOS);
        let mut world = Self::without_mounts((seed, &mut rng), &choices, plan, workload, tune);
        // What is promised of atime holds only if clocks agree.
        world.nodes.iter_mut().for_each(|node| node.set_clock(SimClock::default()));
        (0..).zip(mounts).for_each(|(id, plan)| world.mount_as(Mount(id), plan, rng.u64(..)));
        Self { programs: Some(programs), ..world }
    }
}

impl<W: Workload> World<W> {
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
        let files = FileClient::new(BehindSettings {
            delegates: plan.writes_behind,
            commit_nanos: 1000 * MILLI,
            patience_nanos: plan.timeout_nanos,
            bytes_max: MEMORY_BYTES.into(),
        });
        #[cfg(feature = "faults")]
        let files = files.breaking(self.choices.file_fault);
        let mut host = ClientHost::new(client, Some(files));
        host.timeout_nanos = plan.timeout_nanos;
        self.addresses.insert(id, name);
        self.clients.insert(id, (host, None));
    }

    /// Carries out what the programs do now, and sets their timer.
    pub(super) fn run_programs(&mut self) -> Result<(), Violation> {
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
            Command::Reconnect => {
                let mut replicas = self.cluster.ids();
                return replicas
                    .try_for_each(|to| self.step_client(id, ClientInput::Connected(to)));
            }
        };
        self.drain_client(id)
    }
}
