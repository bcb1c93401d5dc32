//! Makes sure that a Byzantine replica really lies. Its log says how it has, and many roles need an
//! occasion first: a test in which they never get one shows nothing.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_adversary::Role;
use bftfs_ops::OperatorCommand;

use crate::process::wait_until;
use crate::status::{Counters, query};

/// How `bftfs-node-byzantine` begins a line about a lie.
const CONFESSION: &str = "this replica lies: it ";
/// Time that a liar has to lie, with all that is done to give it the occasion.
const PATIENCE: Duration = Duration::from_secs(120);
/// Time that a liar has to use one occasion, before it gets the next.
const TURN: Duration = Duration::from_millis(500);

/// The log of a Byzantine replica.
#[derive(Clone, Debug)]
pub struct Lies {
    log: PathBuf,
    /// What comes before this offset is of other processes.
    from: u64,
}

impl Lies {
    /// All lies in this log.
    #[must_use]
    pub fn all(log: PathBuf) -> Self {
        Self { log, from: 0 }
    }

    /// The lies that will be appended to this log.
    #[must_use]
    pub fn from_now_on(log: PathBuf) -> Self {
        Self { from: fs::metadata(&log).map_or(0, |log| log.len()), log }
    }

    /// The lies so far: `ignores`, `withholds`, `delays` or `invents`, and a variant of `Message`
    /// or `frames`. To change a message is to withhold it and invent another.
    #[must_use]
    pub fn told(&self) -> BTreeSet<String> {
        let mut bytes = Vec::new();
        let _unread = File::open(&self.log).and_then(|mut log| {
            log.seek(SeekFrom::Start(self.from))?;
            log.read_to_end(&mut bytes)
        });
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.filter_map(|line| Some(line.split_once(CONFESSION)?.1.to_owned())).collect()
    }
}

/// When a role lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    Any,
    /// While it is the primary.
    Leading,
    ViewChange,
    /// While another replica fetches the state.
    Transfer,
}

/// The occasion that a role needs, and the lies of which one shows that it was played. If none is
/// named, any does.
fn script(role: Role) -> (Occasion, &'static [&'static str]) {
    match role {
        Role::WithholdBodies | Role::BadTime | Role::GiantBatches | Role::HeldTime => {
            (Occasion::Leading, &["withholds PrePrepare"])
        }
        Role::FarProposals | Role::Usurper | Role::Staller => {
            (Occasion::Leading, &["invents PrePrepare"])
        }
        Role::Starve => (Occasion::Leading, &["withholds PrePrepare", "ignores Request"]),
        Role::TwoNewViews => (Occasion::ViewChange, &["withholds ViewChange", "withholds NewView"]),
        Role::Drip => (Occasion::Transfer, &["invents Data", "delays Data"]),
        Role::Equivocate => (Occasion::Any, &["invents PrePrepare"]),
        Role::VcLies => (Occasion::Any, &["invents ViewChange"]),
        Role::BadNewView => (Occasion::Any, &["invents NewView"]),
        Role::EmptyPromises => (Occasion::Any, &["invents Renewed"]),
        Role::FalseMembers => (Occasion::Any, &["invents Members"]),
        Role::WrongReads | Role::Fickle | Role::FalseBasis => (Occasion::Any, &["withholds Reply"]),
        _ => (Occasion::Any, &[]),
    }
}

/// A cluster with one liar. Clients must keep it busy with ordered operations.
pub struct Stage<'a> {
    /// The status socket of each replica.
    pub sockets: Vec<PathBuf>,
    /// The index of the liar's.
    pub liar: usize,
    /// What the liar has done.
    pub lies: Lies,
    /// Kills the replica with this index.
    pub kill: &'a dyn Fn(usize) -> Result<()>,
    /// Starts it again.
    pub restart: &'a dyn Fn(usize) -> Result<()>,
}

impl std::fmt::Debug for Stage<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stage").field("liar", &self.liar).finish_non_exhaustive()
    }
}

impl Stage<'_> {
    /// Gives the liar occasions until it has played its role.
    ///
    /// # Errors
    /// If it does not, or a replica cannot be killed or started.
    pub fn provoke(&self, role: Role) -> Result<()> {
        let (occasion, signs) = script(role);
        self.until_it_tells(signs, occasion).with_context(|| format!("the role {role}"))
    }

    /// Has a replica fetch the state, again and again, until the liar has told this lie.
    ///
    /// # Errors
    /// As [`provoke`](Self::provoke).
    pub fn transfer_until(&self, lie: &str) -> Result<()> {
        self.until_it_tells(&[lie], Occasion::Transfer)
    }

    fn until_it_tells(&self, signs: &[&str], occasion: Occasion) -> Result<()> {
        let is_sign = |lie: &String| signs.is_empty() || signs.contains(&lie.as_str());
        let began = Instant::now();
        while !wait_until(TURN, || self.lies.told().iter().any(is_sign)) {
            ensure!(
                began.elapsed() < PATIENCE,
                "replica {} has not lied as expected ({signs:?}), only so: {:?}",
                self.liar,
                self.lies.told()
            );
            let Some(now) = self.status(self.other(1)).filter(|now| now.active) else { continue };
            match occasion {
                Occasion::Any => {}
                Occasion::Leading if now.primary as usize == self.liar => {}
                Occasion::Leading | Occasion::ViewChange => self.change_view(&now),
                Occasion::Transfer => self.force_transfer()?,
            }
        }
        Ok(())
    }

    /// Asks as few replicas as are needed: a request that comes late would end the next view, too.
    fn change_view(&self, now: &Counters) {
        let correct = (1..self.sockets.len()).map(|step| self.other(step));
        let backups = correct.filter(|id| *id != now.primary as usize);
        for id in backups.take((self.sockets.len() - 1) / 3 + 1) {
            // One that does not answer is asked again in the next turn.
            let _unheard = bftfs_ops::ask(&self.sockets[id], OperatorCommand::Rotate);
        }
    }

    /// Keeps a replica away until the logs of the others no longer reach back to it.
    fn force_transfer(&self) -> Result<()> {
        let (victim, witness) = (self.other(1), self.other(2));
        (self.kill)(victim)?;
        let mut stable = BTreeSet::new();
        // The log has a tail below its checkpoint, so one more is not enough.
        let has_moved_on = wait_until(PATIENCE, || {
            stable.extend(self.status(witness).map(|now| now.last_stable));
            stable.len() > 2
        });
        (self.restart)(victim)?;
        ensure!(has_moved_on, "without replica {victim}, only {stable:?} became stable");
        let target = stable.last().copied();
        let is_back = || self.status(victim).map(|now| now.last_executed) >= target;
        ensure!(wait_until(PATIENCE, is_back), "replica {victim} does not reach {target:?}");
        Ok(())
    }

    /// The replica that is so many places after the liar.
    fn other(&self, step: usize) -> usize {
        (self.liar + step) % self.sockets.len()
    }

    fn status(&self, id: usize) -> Option<Counters> {
        query(&self.sockets[id]).ok()
    }
}
