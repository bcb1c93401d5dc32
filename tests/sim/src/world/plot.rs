//! A network scheduler that sees every state and every answer, and works with replicas that play
//! [`Role::Turncoat`].
//!
//! It decides how much each correct replica hears, until something depends on that: a client
//! believes an answer, for example, or the only replica that has prepared a batch has answered.
//! Then it takes another turn: others hear something, replicas crash, or the view changes. Clients
//! are always reached, and the Byzantine replicas confirm whatever a correct one answers.

use std::collections::BTreeMap;

use bftfs_adversary::Role;
use bftfs_proto::engine::Input;
use bftfs_proto::frame::Verified;
use bftfs_proto::message::{Message, Phase, Tag};
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{Principal, ReplicaId, View};
use fastrand::Rng;

use crate::cast::Cast;
use crate::clock::MILLI;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, Mount, World};

/// The pause between two inspections of the states, in nanoseconds.
const LOOK_NANOS: u64 = MILLI;
/// The longest time between two turns, in nanoseconds.
const TURN_NANOS: u64 = 500 * MILLI;

/// What a correct replica hears from others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Hears {
    Nothing,
    /// No proposals and no votes.
    Views,
    /// No votes: it accepts batches.
    Proposals,
    /// No COMMITs: it prepares batches.
    Prepares,
    #[default]
    Everything,
}

const ALL: [Hears; 5] =
    [Hears::Nothing, Hears::Views, Hears::Proposals, Hears::Prepares, Hears::Everything];

/// What ends a turn early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    /// A client believes an answer while something is undecided.
    Belief,
    /// The favourite has answered a client, and that is undecided.
    Answer,
    /// A view begins.
    View,
}

/// The scheduler.
#[derive(Debug, Default)]
pub(super) struct Plot {
    /// Its own choices, so that those of other seeds do not change.
    rng: Rng,
    is_on: bool,
    hears: BTreeMap<ReplicaId, Hears>,
    /// No replica hears this one.
    muted: Option<ReplicaId>,
    /// In some turns, the only replica that prepares anything.
    favourite: Option<ReplicaId>,
    occasion: Option<Occasion>,
    /// When the turn ends without an occasion.
    until: u64,
    /// A client has believed an answer in this turn.
    pub(super) is_believed: bool,
    /// The favourite has answered in this turn.
    has_answered: bool,
    /// The last view that had begun before this turn.
    view: View,
}

impl Plot {
    pub(super) fn of(seed: u64, cast: &Cast) -> Self {
        let is_on = cast.liars.values().flatten().any(|role| *role == Role::Turncoat);
        Self { rng: Rng::with_seed(seed), is_on, ..Self::default() }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether a link carries this message.
    pub(super) fn carries(&self, from: Principal, to: Principal, message: &Message) -> bool {
        let (Principal::Replica(from), Principal::Replica(to)) = (from, to) else { return true };
        let needed = if matches!(message, Message::PrePrepare(_)) {
            Hears::Proposals
        } else if matches!(message, Message::Prepare(_)) {
            Hears::Prepares
        } else if matches!(message, Message::Commit(_) | Message::Decided(_)) {
            Hears::Everything
        } else {
            Hears::Views
        };
        self.muted != Some(from) && self.hears.get(&to).copied().unwrap_or_default() >= needed
    }

    /// Decides what each replica hears in the next turn.
    fn part(&mut self, correct: &[ReplicaId]) {
        if self.rng.bool() {
            self.favour_next(correct);
        } else {
            self.part_at_random(correct);
        }
    }

    /// Another replica is the only one that prepares anything. Nobody hears the last one any more.
    fn favour_next(&mut self, correct: &[ReplicaId]) {
        self.muted = self.favourite;
        let others = correct.iter().copied().filter(|id| self.favourite != Some(*id));
        self.favourite = self.rng.choice(others.collect::<Vec<_>>());
        for id in correct {
            let least = if self.rng.u8(0..3) == 0 { Hears::Views } else { Hears::Proposals };
            let hears = if self.favourite == Some(*id) { Hears::Prepares } else { least };
            self.hears.insert(*id, hears);
        }
        self.occasion = Some(Occasion::Answer);
    }

    /// Half of the replicas hear equally much, and some as much as before.
    fn part_at_random(&mut self, correct: &[ReplicaId]) {
        let rng = &mut self.rng;
        let (common, other) = (ALL[rng.usize(..ALL.len())], ALL[rng.usize(..ALL.len())]);
        for id in correct {
            match rng.u8(0..6) {
                0..3 => drop(self.hears.insert(*id, common)),
                3 => drop(self.hears.insert(*id, other)),
                _ => {}
            }
        }
        self.muted = rng.choice(correct).copied().filter(|_| rng.bool());
        self.occasion = rng.choice([Occasion::Belief, Occasion::Answer, Occasion::View]);
    }
}

impl<W: Workload> World<W> {
    /// Takes the next turn if it is time for that.
    pub(super) fn plot(&mut self) -> Result<(), Violation> {
        if !self.plot.is_on {
            return Ok(());
        }
        self.after(LOOK_NANOS, Event::Plot);
        if self.plot.until <= self.now || self.has_occasion() { self.take_turn() } else { Ok(()) }
    }

    fn has_occasion(&self) -> bool {
        let is_ahead = |replica: &Replica<_>| replica.reached() > replica.executed();
        match self.plot.occasion {
            Some(Occasion::Belief) => self.plot.is_believed && self.correct_up().any(is_ahead),
            Some(Occasion::Answer) => self.plot.has_answered,
            Some(Occasion::View) => self.last_view() > self.plot.view,
            None => false,
        }
    }

    fn correct_up(&self) -> impl Iterator<Item = &Replica<W::Service>> {
        self.correct().filter_map(|id| self.node(id).replica())
    }

    fn last_view(&self) -> View {
        let begun = self.correct_up().filter(|replica| replica.is_active());
        begun.map(Replica::view).max().unwrap_or_default()
    }

    /// Usually all operators want another primary. Otherwise replicas may crash, or the Byzantine
    /// ones fall silent.
    fn take_turn(&mut self) -> Result<(), Violation> {
        let correct: Vec<ReplicaId> = self.correct().collect();
        let view = self.last_view();
        let plot = &mut self.plot;
        plot.part(&correct);
        (plot.view, plot.is_believed, plot.has_answered) = (view, false, false);
        plot.until = self.now + plot.rng.u64(0..TURN_NANOS);
        let victim = plot.rng.choice(&correct).copied();
        let places = self.machines.of(self.cluster.members.generation);
        let primary = places
            .get(self.cluster.primary(view).0 as usize)
            .copied()
            .filter(|id| correct.contains(id));
        match plot.rng.u8(0..64) {
            0..4 => victim.into_iter().try_for_each(|id| self.crash(id))?,
            4..8 => primary.into_iter().try_for_each(|id| self.crash(id))?,
            8..10 => correct.into_iter().try_for_each(|id| self.crash(id))?,
            10 => self.hush(),
            11..48 => correct.into_iter().try_for_each(|id| self.input(id, Input::Rotate))?,
            _ => {}
        }
        Ok(())
    }

    /// The Byzantine replicas fall silent.
    fn hush(&mut self) {
        let liars = self.liars.keys().copied().collect::<Vec<_>>();
        liars.into_iter().for_each(|id| self.play(id, Role::Silent));
    }

    /// Whether a Byzantine replica behaves while a machine is changed.
    fn is_waiting(&self, id: ReplicaId) -> bool {
        self.machines.is_changing() && !self.liars.contains_key(&id)
    }

    /// A message of a replica reaches a client. The Byzantine ones confirm it if it is an answer.
    pub(super) fn answer(
        &mut self,
        mount: Mount,
        from: ReplicaId,
        message: &Verified<Message>,
    ) -> Result<(), Violation> {
        let mut senders = vec![from];
        if let (true, Message::Reply(reply)) = (self.plot.is_on, &**message) {
            if !self.is_correct(from) && !self.is_waiting(from) {
                return Ok(());
            }
            let is_ordered = matches!(reply.tag, Tag::Ordered(..));
            let is_undecided = is_ordered && reply.basis.phase != Phase::Decided;
            self.plot.has_answered |= is_undecided && self.plot.favourite == Some(from);
            let to = Principal::Client(self.client_of(mount));
            for id in self.liars.keys().copied().collect::<Vec<_>>() {
                senders.extend(self.carries(Principal::Replica(id), to, message).then_some(id));
            }
        }
        senders.into_iter().try_for_each(|from| self.tell_client(mount, from, message))
    }
}
