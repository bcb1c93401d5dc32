//! Snapshots and the retained log of a round.

use anyhow::{Result, bail};
use fastrand::Rng;

use super::{Job, PLAIN, Round, SHARED};
use crate::agent::Agent;
use crate::cluster::CONFINED;
use crate::history::{ATTACKS_ON_LOG, Action, Kind, MOUNTS, Op};
use crate::plan::pick;

/// The retained directory. It is in the root, so the confined mount does not see it.
pub(crate) const RETAINED: &str = "retained";
/// The most snapshots of one program at a time.
const SNAPSHOTS_MAX: usize = 2;

/// Further programs on each mount.
pub(super) const JOBS: [Job; 2] =
    [(Round::use_snapshots, 3000..8000), (Round::use_retained_log, 300..3000)];

/// A snapshot, and the place that is read in it. During the faults only the program that took it
/// uses it, so no read meets its removal.
pub(super) struct Taken {
    name: String,
    place: &'static str,
}

impl Round {
    pub(crate) fn retained_log(&self) -> String {
        format!("../{RETAINED}/{}", self.top())
    }

    /// Gives the log its first record, without which some attacks would be allowed.
    pub(super) fn prepare_past(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for mount in (0..CONFINED).cycle().take(3 * CONFINED) {
            if agents[mount].call(Kind::Retained, &self.retained_log(), self.append())?.succeeded()
            {
                return Ok(());
            }
        }
        bail!("{} cannot be made", self.retained_log())
    }

    /// Reads each snapshot through another mount, and the log after all attacks.
    pub(super) fn audit_past(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for (mount, snapshots) in self.snapshots.iter().enumerate() {
            for read in snapshots.lock().iter().flat_map(|taken| self.reads(taken)) {
                agents[(mount + 1) % MOUNTS.len()].insist_on(&read)?;
            }
        }
        self.attack(&mut agents[self.number % CONFINED])?;
        for agent in &mut agents[..CONFINED] {
            agent.insist(Kind::Retained, &self.retained_log(), Action::Inspect)?;
        }
        Ok(())
    }

    pub(crate) fn attack(&self, agent: &mut Agent<'_>) -> Result<()> {
        for &attack in ATTACKS_ON_LOG {
            agent.insist(Kind::Retained, &self.retained_log(), Action::Attack(attack))?;
        }
        Ok(())
    }

    fn reads(&self, taken: &Taken) -> [Op; PLAIN.len()] {
        PLAIN.map(|kind| Op::new(kind, &self.path(taken.place, kind), Action::Read).at(&taken.name))
    }

    fn use_snapshots(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let read = |agent: &mut Agent<'_>, taken: &Taken| {
            self.reads(taken).into_iter().try_for_each(|read| agent.perform(read).map(drop))
        };
        let mut own = self.snapshots[agent.mount].lock();
        if own.len() == SNAPSHOTS_MAX {
            let taken = own.remove(random.usize(..SNAPSHOTS_MAX));
            // Now the cache has it.
            read(agent, &taken)?;
            let is_removed = agent.remove_snapshot(&taken.name);
            return if is_removed { read(agent, &taken) } else { Ok(()) };
        }
        let (id, place) = (self.id(), pick(random, &[&MOUNTS[..], &[SHARED]].concat()));
        let taken = Taken { name: format!("{}-{id}", self.top()), place };
        if agent.take_snapshot(&taken.name, id) {
            read(agent, &taken)?;
            own.push(taken);
        }
        Ok(())
    }

    fn use_retained_log(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        if agent.mount != CONFINED {
            let attack = pick(random, ATTACKS_ON_LOG);
            for action in [self.append(), Action::Attack(attack), Action::Read] {
                agent.call(Kind::Retained, &self.retained_log(), action)?;
            }
        }
        Ok(())
    }
}
