//! The faulty replica. Its machine runs the correct program, so that it has a state and can tell
//! the truth. It withholds what that sends, and sends whatever else it likes, with its own keys.
//!
//! This file has its standing behaviour, and the values from which it draws fields.

mod clients;
pub(crate) mod heard;
mod ordering;
mod views;

use bftfs_proto::config::{EPOCH_VIEWS, PIPELINE_BATCHES};
use bftfs_proto::engine::{Input, Record, To};
use bftfs_proto::message::{Data, Message, Promise, Reply, Status};
use bftfs_proto::types::{Principal, Seq, View};
use bftfs_sim::scripted::{End, HOP, Occurrence, Server, framed};

use crate::rules::{Ends, Rule, bit};
use crate::run::{Run, trace};
use crate::script::Dice;

use heard::Heard;

/// What the liar does whenever there is an occasion.
#[derive(Clone, Copy, Debug)]
enum Habit {
    /// It gives each mount every reply that a correct replica gives it.
    Echoes,
    /// It confirms to each replica whatever that votes for.
    Agrees,
    /// It shows each proof to all as soon as it has it.
    Boasts,
    /// It follows each STATUS of its program with one that suspects the primary.
    Suspects,
    /// Its program answers without waiting for recalls.
    BreaksPromises,
}
use Habit::{Agrees, Boasts, BreaksPromises, Echoes, Suspects};

const HABITS: [Habit; 5] = [Echoes, Agrees, Boasts, Suspects, BreaksPromises];

#[derive(Debug, Default)]
pub(crate) struct Liar {
    pub(crate) heard: Heard,
    /// Its client has asked for a lease.
    pub(crate) has_lease: bool,
    /// A bit for each.
    habits: u8,
    /// The requests that it has made.
    requests: u64,
}

impl Liar {
    fn has(&self, habit: Habit) -> bool {
        self.habits >> habit as u8 & 1 == 1
    }
}

impl Run<'_> {
    /// The liar's machine.
    fn own(&self) -> &Server {
        &self.net.hosts[self.cast.liar]
    }

    /// Whether it is the primary of the latest view.
    pub(crate) fn liar_leads(&self) -> bool {
        let view = self.highest(|machine| machine.replica.view());
        self.own().known.primary(view) == self.own().id
    }

    /// Until now, it has behaved.
    pub(crate) fn turn_liar(&mut self) {
        if self.cast.begins_mute {
            self.fall_silent();
        }
        self.set_habits(self.cast.habits);
    }

    pub(crate) fn fall_silent(&mut self) {
        let cut = Rule::cut(End::Machine(self.cast.liar));
        self.add_rule(Rule { inward: false, is_lie: true, ..cut });
        self.set_habits(0);
    }

    pub(crate) fn behave(&mut self) {
        self.lift(|rule| rule.is_lie);
        self.set_habits(0);
    }

    fn set_habits(&mut self, habits: u8) {
        self.liar.habits = habits;
        let habits = HABITS.into_iter().filter(|habit| self.liar.has(*habit));
        trace!(self, "the liar's habits: {:?}", Vec::from_iter(habits));
    }

    pub(crate) fn change_habit(&mut self, dice: &mut Dice<'_>) {
        self.set_habits(self.liar.habits ^ 1 << dice.below(HABITS.len()));
    }

    /// It withholds messages of its program, or keeps messages from it.
    pub(crate) fn withhold(&mut self, dice: &mut Dice<'_>) {
        let way = dice.weighted(&[(5, (true, false)), (2, (false, true)), (1, (true, true))]);
        let rule = self.some_rule(dice, End::Machine(self.cast.liar), way);
        self.add_rule(Rule { is_lie: true, ..rule });
    }

    /// A program has sent a message. The liar hears it, whatever becomes of it.
    pub(crate) fn overhear(&mut self, from: End, to: To, message: &Message) {
        self.liar.heard.note(&self.net.cluster.id, message);
        let (is_own, soon) = (from == End::Machine(self.cast.liar), Some(HOP / 2));
        match (message, to) {
            (Message::Reply(reply), To::One(client)) if !is_own && self.liar.has(Echoes) => {
                let mount =
                    self.net.ends().find(|end| self.net.name(*end) == client).map_or(0, bit);
                let reply = Reply { promise: Promise::default(), ..reply.clone() };
                self.say(mount, &Message::Reply(reply), soon);
            }
            (Message::Prepare(votes), _) if !is_own && self.liar.has(Agrees) => {
                self.say(bit(from), message, soon);
                self.say(bit(from), &Message::Commit(votes.clone()), soon);
            }
            (Message::Status(status), _) if is_own && self.liar.has(Suspects) => {
                let status = Status { suspects: true, ..status.clone() };
                self.say(0xff, &Message::Status(status), Some(HOP));
            }
            (Message::Recall(session, number, _), To::One(client))
                if is_own && self.liar.has(BreaksPromises) =>
            {
                self.feed(client, &Message::Dropped(*session, *number), 1 << self.cast.liar);
            }
            _ => {}
        }
    }

    /// A machine has written a record. The liar knows all states.
    pub(crate) fn read_record(&mut self, at: usize, record: Record) {
        let boasts = at == self.cast.liar && self.liar.has(Boasts);
        let proof = match record {
            Record::Stable(certificate, root) => Message::Data(Data::Stable(certificate, root)),
            Record::Members(_, steps) => Message::Members(steps),
            Record::NewView(new_view) => Message::NewView(new_view),
            _ => return,
        };
        if self.liar.heard.note_proof(&proof) && boasts {
            self.say(Ends::MAX, &proof, Some(0));
        }
    }

    /// It sends a message beside its program, whatever the rules are. That arrives `later`, or
    /// before anything else happens.
    fn say(&mut self, receivers: Ends, message: &Message, later: Option<u64>) {
        let from = End::Machine(self.cast.liar);
        let receivers = self.net.ends().filter(|to| receivers & bit(*to) != 0 && *to != from);
        for flight in self.net.flights(from, receivers, message).into_iter().flatten() {
            match later {
                Some(nanos) => self.net.launch(nanos, flight),
                None => self.handle(Occurrence::Arrival(Box::new(flight))),
            }
        }
    }

    /// Gives machines a message of a client.
    fn feed(&mut self, client: Principal, message: &Message, machines: Ends) {
        trace!(self, "    {client:?} -> machines {machines:b}: {message:?}");
        for at in (0..self.net.hosts.len()).filter(|at| machines >> at & 1 == 1) {
            framed(client, message)
                .into_iter()
                .for_each(|it| self.step(at, Input::Message(client, it)));
        }
    }

    /// One correct machine, and to which machines the liar speaks: mostly all, or that one.
    fn audience(&mut self, dice: &mut Dice<'_>) -> (usize, Ends) {
        let (one, some) = (self.some_machine(dice), Ends::from(dice.byte()));
        (one, dice.weighted(&[(4, 0xff), (2, 1 << one), (1, 0xff & !(1 << one)), (1, some)]))
    }

    /// Mostly the latest view.
    fn some_view(&self, dice: &mut Dice<'_>) -> View {
        let View(view) = self.highest(|machine| machine.replica.view());
        let epoch = (View(view).epoch() + 1) * EPOCH_VIEWS;
        let (before, round) = (view.saturating_sub(1), view + self.cast.replicas as u64);
        View(dice.edge(&[view, view + 1, before, round, epoch, u64::MAX]))
    }

    /// Mostly the `usual` number or the next one of a machine, else an edge of what that accepts.
    fn some_seq(&self, dice: &mut Dice<'_>, usual: Seq, at: usize) -> Seq {
        let (replica, Seq(usual)) = (&self.net.hosts[at].replica, usual);
        let (Seq(reached), Seq(low)) = (replica.reached(), replica.stable());
        let (high, interval) =
            (low + self.net.cluster.window, self.net.cluster.checkpoint_interval);
        let plain = dice.pick(&[usual, usual, reached + 1]);
        let (above, below) = (usual.saturating_add(1), usual.saturating_sub(1));
        let (far, next) =
            (reached + PIPELINE_BATCHES + 1, (reached + 1).next_multiple_of(interval));
        Seq(dice.edge(&[plain, reached, above, below, far, low, next, high, high + 1, 0, u64::MAX]))
    }
}
