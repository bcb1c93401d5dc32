//! The administrator and the operators. They change members, upgrade replicas, and revoke clients
//! or give them new keys: each of the three one after the other, but all three at once.
//!
//! Mounts work in bursts, one with each deed, so that their operations meet it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bftfs_proto::auth::Signer;
use bftfs_proto::client::How;
use bftfs_proto::level::{Feature, LEVEL};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use bytes::Bytes;
use fastrand::Rng;

use crate::cast::Choices;
use crate::clock::MILLI;
use crate::dice::Concern;
use crate::faults::FaultPlan;
use crate::invariants::Violation;
use crate::workload::{Administration, Deed, Workload};

use super::machines::SIZES;
use super::setup::signer;
use super::uplinks::GONE_NANOS;
use super::{Event, FAULTS_NANOS, Mount, World};

/// The program of the administrator.
pub(super) const TOOL: Mount = Mount(999);
/// The pause between two looks whether a new machine votes, in nanoseconds.
const LOOK_NANOS: u64 = 50 * MILLI;
/// The longest pause before a deed, in nanoseconds.
const PAUSE_NANOS: u64 = 700 * MILLI;
/// How often the administrator asks for a higher level.
const RAISES: u32 = 12;

/// What is left to do.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// Whether there is an administrator.
    pub(super) is_there: bool,
    /// Whether members change in this run, and whether also their number.
    pub(super) changes_members: bool,
    resizes: bool,
    /// Whether replicas are restarted with a later program.
    pub(super) upgrades: bool,
    /// How often a client gets another key without a barrier: at level 1, or as its record's first.
    pub(super) omitted_barriers: u64,
    /// Whether somebody sleeps through the changes.
    pub(super) lulls: bool,
    /// Changes of members, errands about clients and requests for a level that have not begun.
    changes: u32,
    errands: u32,
    raises: u32,
    /// Those of the three kinds of work that are not finished.
    unfinished: u8,
    /// The rest of the present errand, and the client that is mounted again after it.
    errand: VecDeque<Deed>,
    remount: Option<(ClientId, Signer)>,
    /// The clients that were the subject of an errand. The records of all others have no key.
    recorded: BTreeSet<ClientId>,
    /// By ticket.
    asked: BTreeMap<u64, Deed>,
    pub(super) bursts: u64,
}

impl Operator {
    /// What the operators of a seed will do.
    pub(super) fn of<W: Workload>(
        rng: &mut Rng,
        choices: &Choices,
        plan: &mut FaultPlan,
        workload: &W,
    ) -> Self {
        let administration = workload.administration();
        let draws = administration == Administration::Everything && !choices.starved;
        let is_forced = choices.replace || choices.resize;
        let changes = match rng.u8(0..16) {
            _ if administration == Administration::Nothing || plan.replicas < *SIZES.start() => 0,
            _ if is_forced => u32::MAX,
            0 if draws => 3,
            1..10 if draws => 1,
            _ => 0,
        };
        if draws && changes > 1 {
            // The file service takes the next change only some hundred batches later.
            plan.sync_max = MILLI;
        }
        let errands = if draws { rng.u32(0..5).saturating_sub(1) } else { 0 };
        let upgrades = draws && workload.level() < LEVEL && rng.u8(0..8) > 0;
        Self {
            is_there: changes > 0 || errands > 0 || upgrades,
            changes_members: changes > 0,
            resizes: choices.resize || !is_forced,
            upgrades,
            lulls: is_forced || changes > 1 || changes > 0 && rng.u8(0..8) == 0,
            changes,
            errands,
            ..Self::default()
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.unfinished == 0
    }
}

impl<W: Workload> World<W> {
    pub(super) fn begin_operator(&mut self) {
        if !self.operator.is_there {
            return;
        }
        self.operator.unfinished = 3;
        self.after_pause(Event::Change);
        self.after_pause(Event::Errand);
        if self.operator.lulls {
            self.lull();
        }
        // Byzantine replicas may keep the old program, so that the level has to be raised.
        let resist = self.dice.of(Concern::Operator).bool();
        for id in self.cluster.ids().filter(|_| self.operator.upgrades).collect::<Vec<_>>() {
            if resist && self.cast.liars.contains_key(&id) {
                self.operator.raises = RAISES;
            } else {
                self.after_pause(Event::Upgrade(id));
            }
        }
        self.after(if self.operator.upgrades { PAUSE_NANOS } else { 0 }, Event::Raise);
    }

    fn after_pause(&mut self, event: Event) {
        let pause = self.dice.of(Concern::Operator).u64(0..PAUSE_NANOS);
        self.after(pause, event);
    }

    /// Has a client sleep while replicas are changed, and a replica if the others can do without it
    /// and a new machine.
    fn lull(&mut self) {
        let sound: Vec<ReplicaId> = self.members().filter(|id| !self.is_faulty(*id)).collect();
        let has_room = sound.len() > self.cluster.quorum() + 1;
        let rng = &mut self.dice.of(Concern::Operator).fork();
        let replica = rng.choice(sound).filter(|_| has_room).map(Principal::Replica);
        for who in replica.into_iter().chain([Principal::Client(ClientId(1))]) {
            let from = rng.u64(0..FAULTS_NANOS / 4);
            let until = rng.u64(FAULTS_NANOS / 2..FAULTS_NANOS);
            self.links.asleep.insert(who, from..until);
            self.after(until, Event::Wake);
        }
    }

    /// One kind of work is finished. After the last, mounts may leave.
    fn finish_work(&mut self) -> Result<(), Violation> {
        self.operator.unfinished -= 1;
        self.feed_all()
    }

    pub(super) fn burst(&mut self) -> Result<(), Violation> {
        self.operator.bursts += 1;
        self.feed_all()
    }

    /// Has the next replica changed, unless the last one does not vote yet.
    pub(super) fn change_next(&mut self) -> Result<(), Violation> {
        if self.watch_change() {
            if self.operator.changes == 0 || !self.rough {
                return self.finish_work();
            }
            self.operator.changes -= 1;
            let deed = self.begin_change(self.operator.resizes);
            self.ask(deed)?;
            self.burst()?;
        }
        self.after(LOOK_NANOS, Event::Change);
        Ok(())
    }

    pub(super) fn upgrade(&mut self, id: ReplicaId) {
        self.node_mut(id).level = LEVEL;
        self.after(0, Event::Crash(id));
    }

    pub(super) fn raise_level(&mut self) -> Result<(), Violation> {
        if self.operator.upgrades {
            self.burst()?;
        }
        if self.operator.raises == 0 || !self.rough {
            return self.finish_work();
        }
        self.operator.raises -= 1;
        self.ask(Deed::RaiseLevel)
    }

    /// Takes the next step of an errand, or begins the next errand.
    pub(super) fn run_errand(&mut self) -> Result<(), Violation> {
        if self.operator.errand.is_empty() {
            if let Some((client, signer)) = self.operator.remount.take() {
                self.remount(client, &signer)?;
            }
            if self.operator.errands == 0 || !self.rough {
                return self.finish_work();
            }
            self.operator.errands -= 1;
            self.choose_errand();
        }
        self.burst()?;
        self.operator.errand.pop_front().map_or(Ok(()), |deed| self.ask(deed))
    }

    /// A Byzantine client keeps its key, like a thief. A correct one is mounted again with the key
    /// that it has in the end.
    fn choose_errand(&mut self) {
        let rng = &mut self.dice.of(Concern::Operator).fork();
        let client = ClientId(rng.u32(1..=self.plan.clients + self.cast.rogues));
        let present = self.links.clients[&self.address_of(client)].key;
        let new = signer(3, self.operator.errands);
        let (record, rekey) = (Deed::Admit(client, present), Deed::Admit(client, new.public()));
        let is_rogue = self.is_rogue(Principal::Client(client));
        let deeds = match rng.u8(0..4) {
            0 if is_rogue => vec![Deed::Revoke(client), record],
            1 if is_rogue => vec![record, rekey, record],
            0 => vec![rekey],
            1 | 2 => vec![record, rekey],
            _ => vec![Deed::Revoke(client), rekey],
        };
        // The first key in a record ends no delegation, and at level 1 no key does. Others wait
        // until the replicas take it. After a revocation, a request in flight may get a new one.
        let is_first = self.operator.recorded.insert(client) && !deeds.contains(&record);
        let omits_barrier = is_first || !Feature::ClientChanges.holds_at(self.workload.level());
        // A Byzantine client gets its first key back.
        let keys = u64::from(deeds.contains(&rekey)) + u64::from(deeds == [record, rekey, record]);
        self.operator.omitted_barriers += if omits_barrier { keys } else { 0 };
        let keeps_delegations = deeds == [rekey] || omits_barrier;
        let mut mounts = self.mounts_at(self.address_of(client)).into_iter();
        if keeps_delegations && mounts.any(|id| self.files(id).is_some()) {
            self.waits.holders_nanos += GONE_NANOS;
        }
        self.operator.errand = deeds.into();
        self.operator.remount = (!is_rogue).then_some((client, new));
    }

    pub(super) fn ask(&mut self, deed: Deed) -> Result<(), Violation> {
        let ticket = self.next_ticket(TOOL);
        let operation = self.workload.administer(ticket, deed).ok_or("no such administration")?;
        if let Deed::Admit(client, _) | Deed::Revoke(client) = deed
            && self.operator.remount.is_some()
        {
            self.doom_mounts(client, deed);
        }
        self.operator.asked.insert(ticket, deed);
        self.submit(TOOL, ticket, operation, How::Ordered)
    }

    /// An operation has ended, with a result or without. If it is the administrator's, that goes
    /// on. Each deed may be repeated without harm.
    pub(super) fn tell_operator(
        &mut self,
        ticket: u64,
        result: Option<&Bytes>,
    ) -> Result<(), Violation> {
        let Some(deed) = self.operator.asked.remove(&ticket) else { return Ok(()) };
        let is_granted = result.map(|result| self.workload.is_granted(deed, result)).transpose()?;
        match (deed, is_granted) {
            (_, None) => self.after(0, Event::Ask(deed)),
            (Deed::SetReplica { .. }, Some(false)) if self.rough => self.after(0, Event::Ask(deed)),
            (Deed::SetReplica { .. }, Some(is_granted)) => self.decide_change(is_granted),
            (Deed::Admit(..) | Deed::Revoke(_), Some(_)) => self.after_pause(Event::Errand),
            (Deed::RaiseLevel, Some(is_granted)) => {
                self.operator.raises *= u32::from(!is_granted);
                self.after_pause(Event::Raise);
            }
        }
        Ok(())
    }
}
