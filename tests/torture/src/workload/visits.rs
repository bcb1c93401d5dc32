//! Databases that one mount uses alone, so that it holds their directory and grants their locks
//! itself, until the next mount visits.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;

use super::{Job, Round};
use crate::agent::Agent;
use crate::cluster::CONFINED;
use crate::history::{Action, Kind, MOUNTS};

/// Further programs on each mount.
pub(super) const JOBS: [Job; 2] = [(Round::work_alone, 100..1200), (Round::visit, 500..1500)];
/// Calls that the owner makes alone after each visit, however slow the machine is.
const ALONE_CALLS: u32 = 4;
/// The visitor then comes in one of so many turns. A contested directory is not delegated for 5 s.
const VISIT_TURNS: u8 = 10;
/// It also comes when a call of the owner takes this long. That mount may be away with a lock of
/// which the replicas know nothing, and only a visit has them revoke its delegation.
const STUCK: Duration = Duration::from_secs(3);
/// In one of so many rounds, the work goes on after a mount was killed. Its locks then hold the
/// round up until its session expires.
const PATIENT_ROUNDS: usize = 4;

/// What the owner of a database has done since the last visit.
#[derive(Clone, Copy, Default)]
pub(super) struct Alone {
    calls: u32,
    /// The start of the call that is under way.
    busy_since: Option<Instant>,
}

impl Round {
    /// The directory of each mount's database. In that of the round, it would only be delegated
    /// together with all that the others use.
    pub(crate) fn homes(&self) -> [String; MOUNTS.len()] {
        MOUNTS.map(|owner| format!("{}-{owner}", self.top()))
    }

    pub(super) fn visited(&self) -> [String; MOUNTS.len()] {
        self.homes().map(|home| home + "/database")
    }

    pub(super) fn prepare_visits(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for (owner, (home, database)) in self.homes().iter().zip(self.visited()).enumerate() {
            // What a client makes in its root is delegated separately.
            agents[CONFINED].call(Kind::Directory, home, Action::Make)?;
            agents[owner].call(Kind::Database, &database, Action::Make)?;
            agents[owner].insist(Kind::Directory, home, Action::Sync)?;
        }
        Ok(())
    }

    fn work_alone(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let owner = agent.mount;
        let action = if random.u8(..4) == 0 { Action::Read } else { self.append() };
        self.alone[owner].lock().busy_since = Some(Instant::now());
        self.use_database(agent, owner, action)?;
        let mut alone = self.alone[owner].lock();
        *alone = Alone { calls: alone.calls + 1, busy_since: None };
        Ok(())
    }

    fn visit(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let owner = (agent.mount + 1) % MOUNTS.len();
        let Alone { calls, busy_since } = *self.alone[owner].lock();
        let is_stuck = busy_since.is_some_and(|since| since.elapsed() > STUCK);
        if (random.u8(..VISIT_TURNS) == 0 || is_stuck) && calls >= ALONE_CALLS {
            self.use_database(agent, owner, self.append())?;
            self.use_database(agent, owner, Action::Read)?;
            self.alone[owner].lock().calls = 0;
        }
        Ok(())
    }

    fn use_database(&self, agent: &mut Agent<'_>, owner: usize, action: Action) -> Result<()> {
        if !self.has_killed.load(Ordering::Relaxed) || self.number.is_multiple_of(PATIENT_ROUNDS) {
            agent.call(Kind::Database, &self.visited()[owner], action)?;
        }
        Ok(())
    }
}
