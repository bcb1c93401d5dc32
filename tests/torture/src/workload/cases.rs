//! Graces, holds and erasure. One mount makes a case and hands it to the other, so only one program
//! uses it at a time. A case whose state is unknown after a failure is left alone.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use parking_lot::Mutex;

use super::{Job, Round};
use crate::agent::Agent;
use crate::cluster::CONFINED;
use crate::history::{ATTACKS, Action, Attack, Kind};
use crate::plan::pick;

const CASES: &str = "cases";
const RECEIPTS: &str = "receipts";
/// The directories with their graces. One outlasts every fault, and the other no round.
pub(crate) const GRACES: [(&str, &str); 2] = [(CASES, "30d"), (RECEIPTS, "1s")];
/// The short grace is over by then, even if a faulty primary has added its 12 s.
const SHORT_GRACE_MAX: Duration = Duration::from_secs(15);

/// A further program on each mount.
pub(super) const JOB: Job = (Round::use_cases, 500..10_000);

#[derive(Default)]
pub(super) struct Cases {
    /// The paths of receipts, with their mounts and the times by which they were made.
    receipts: Mutex<Vec<(String, usize, Instant)>>,
    /// For each mount, the cases that the other one has made.
    handed: [Mutex<Vec<String>>; CONFINED],
    /// Those that both are done with, and whether they tried to erase them.
    closed: Mutex<Vec<(String, bool)>>,
}

impl Round {
    pub(super) fn prepare_cases(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for agent in &mut agents[..CONFINED] {
            let path = format!("../{RECEIPTS}/{}-{}", self.top(), agent.mount);
            if agent.call(Kind::Receipt, &path, self.append())?.succeeded() {
                self.cases.receipts.lock().push((path, agent.mount, Instant::now()));
            }
        }
        Ok(())
    }

    /// Takes one more case through all its steps, now that no fault excuses an administrator.
    /// Another one keeps its grace until the restore.
    pub(super) fn audit_cases(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for agent in &mut agents[..CONFINED] {
            self.close_cases(agent, &ATTACKS, false)?;
        }
        for (maker, holds) in [(self.number % CONFINED, true), (0, false)] {
            self.open_case(&mut agents[maker], &ATTACKS, holds)?;
            self.close_cases(&mut agents[1 - maker], &ATTACKS, holds)?;
        }
        for (path, maker, made) in self.cases.receipts.lock().iter() {
            thread::sleep(SHORT_GRACE_MAX.saturating_sub(made.elapsed()));
            attack(&mut agents[*maker], Kind::Receipt, path, &ATTACKS)?;
            agents[1 - maker].insist(Kind::Receipt, path, Action::Inspect)?;
        }
        for agent in &mut agents[..CONFINED] {
            for (path, _) in self.cases.closed.lock().iter() {
                agent.insist(Kind::Case, path, Action::Inspect)?;
            }
        }
        Ok(())
    }

    /// The cases that must stay.
    pub(crate) fn kept_cases(&self) -> Vec<String> {
        let closed = self.cases.closed.lock();
        closed.iter().filter(|(_, is_erased)| !is_erased).map(|(path, _)| path.clone()).collect()
    }

    /// A restore has ended their graces.
    pub(crate) fn attack_restored_cases(&self, agent: &mut Agent<'_>) -> Result<()> {
        self.kept_cases().iter().try_for_each(|path| attack(agent, Kind::Case, path, &ATTACKS))
    }

    fn use_cases(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        if agent.mount != CONFINED {
            self.open_case(agent, &[pick(random, &ATTACKS)], random.bool())?;
            self.close_cases(agent, &[pick(random, &ATTACKS)], random.bool())?;
        }
        Ok(())
    }

    /// Makes a case. A hold of it or of its directory ends the grace for good.
    fn open_case(&self, agent: &mut Agent<'_>, attacks: &[Attack], holds: bool) -> Result<()> {
        let id = self.id();
        let directory = format!("../{CASES}/{}-{id}", self.top());
        let path = format!("{directory}/file");
        if !agent.call(Kind::Case, &path, self.append())?.succeeded() {
            return Ok(());
        }
        agent.call(Kind::Case, &path, Action::Read)?;
        if holds {
            // The mount reports the close in the background, and a fault may hold that up.
            let attacks =
                Vec::from_iter(attacks.iter().copied().filter(|it| *it != Attack::Extend));
            let held = if id.is_multiple_of(2) { &directory } else { &path };
            for (at, step) in
                [(held, Action::Hold), (&path, Action::EraseHeld), (held, Action::Release)]
            {
                if !agent.administer_case(at, step) {
                    return Ok(());
                }
                attack(agent, Kind::Case, &path, &attacks)?;
            }
        }
        self.cases.handed[1 - agent.mount].lock().push(path);
        Ok(())
    }

    /// Attacks the cases of the other mount, whose grace is of no use to this one.
    fn close_cases(&self, agent: &mut Agent<'_>, attacks: &[Attack], erases: bool) -> Result<()> {
        let handed = std::mem::take(&mut *self.cases.handed[agent.mount].lock());
        for path in handed {
            attack(agent, Kind::Case, &path, attacks)?;
            agent.call(Kind::Case, &path, Action::Read)?;
            if erases {
                agent.administer_case(&path, Action::Remove);
                agent.call(Kind::Case, &path, Action::Read)?;
            }
            self.cases.closed.lock().push((path, erases));
        }
        Ok(())
    }
}

fn attack(agent: &mut Agent<'_>, kind: Kind, path: &str, attacks: &[Attack]) -> Result<()> {
    attacks.iter().try_for_each(|how| agent.call(kind, path, Action::Attack(*how)).map(drop))
}
