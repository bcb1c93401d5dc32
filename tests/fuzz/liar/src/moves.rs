//! A step: one move, then a pause. These are the moves of the network, disks, programs and
//! operators. `liar` has those of the faulty replica.

use bftfs_fs::Operation;
use bftfs_fs::policy::SILENCE_NANOS_MAX;
use bftfs_proto::config::LEASE_NANOS;
use bftfs_proto::engine::{Input, Record, Recovery};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::{End, HOP, MILLI, Routing, SECOND, Server};

use crate::judge::names::Name;
use crate::rules::{Ends, Kind, Rule, bit};
use crate::run::{NEXT_KEY, Run, has_next_key, signer, trace};
use crate::script::{Dice, Mode};

/// The mount of the administrator.
pub(crate) const ADMIN: usize = 0;

/// A change of the members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) kind: ChangeKind,
    pub(crate) replica: usize,
    pub(crate) is_agreed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// The same machine gets another key.
    Key,
    /// Another machine takes the place, with an empty journal.
    Formatted,
    /// Another machine takes the place, and recovers without state.
    Recovered,
    Added,
    Removed,
}

/// What follows a move.
#[derive(Clone, Copy, Debug)]
enum Pause {
    For(u64),
    /// No message is under way.
    Quiet,
    /// All calls have returned.
    Returned,
    /// The first machine has a later stable checkpoint, which may be the liar's.
    Stable,
    /// A view has begun on another machine.
    View,
    /// Another machine is in the next epoch.
    Epoch,
    /// The last machine votes.
    Voting,
    /// A correct machine gets a message of this kind.
    Message(Kind),
}

/// The name of a move, what it does, and whether it can do anything now.
type Move<'a> = (&'static str, fn(&mut Run<'a>, &mut Dice<'_>), bool);

impl<'a> Run<'a> {
    pub(crate) fn take_step(&mut self, dice: &mut Dice<'_>) {
        // In place of a move that can do nothing now, another is drawn.
        let (first, moves) = (dice.byte(), self.moves());
        let drawn = (0..4).map(|k| Dice::new(&[first.wrapping_add(k * 37)]).weighted(&moves));
        let drawn = drawn.reduce(|one, next| if one.2 { one } else { next });
        let (name, act, _) = drawn.expect("some were drawn");
        let pause = dice.weighted(&[
            (8, Pause::For(0)),
            (3, Pause::For(2 * HOP)),
            (12, Pause::Quiet),
            (5, Pause::For(25 * MILLI)),
            (6, Pause::For(220 * MILLI)),
            (2, Pause::For(700 * MILLI)),
            (2, Pause::For(LEASE_NANOS + 100 * MILLI)),
            (8, Pause::Returned),
            (4, Pause::Stable),
            (5, Pause::View),
            (5, Pause::Epoch),
            (3, Pause::Voting),
            (2, Pause::Message(Kind::Commit)),
            (2, Pause::Message(Kind::Checkpoint)),
            (2, Pause::Message(Kind::ViewChange)),
            (4, Pause::Message(Kind::NewView)),
            (2, Pause::Message(Kind::Stable)),
            (1, Pause::Message(Kind::Content)),
            (1, Pause::For(SILENCE_NANOS_MAX / 3)),
        ]);
        trace!(self, "STEP {name}, then {pause:?}");
        self.poll();
        act(self, dice);
        self.read_from_caches();
        self.pause(pause);
    }

    fn moves(&self) -> [(u8, Move<'a>); 24] {
        let leads = self.liar_leads();
        [
            (16, ("mkdir", Self::mkdir, true)),
            (5, ("lookup", Self::lookup, true)),
            (6, ("work", Self::work, true)),
            (1, ("end of a mount", Self::end_mount, true)),
            (14, ("fault of links", Self::disturb, true)),
            (7, ("end of a rule", Self::relent, !self.rules.is_empty())),
            (6, ("crash or restart", Self::crash_or_restart, true)),
            (2, ("stall", Self::stall_store, true)),
            (6, ("rotate", Self::rotate, true)),
            (9, ("change of the members", Self::change_members, self.change.is_none())),
            (5, ("withhold", Self::withhold, true)),
            (1, ("habit", Self::change_habit, true)),
            (20, ("propose", Self::propose, leads)),
            (3, ("vote", Self::vote, true)),
            (5, ("supply", Self::supply, self.liar.heard.has_secrets())),
            (1, ("checkpoint", Self::claim, true)),
            (5, ("show a proof", Self::show_proof, self.liar.heard.has_proofs())),
            (3, ("view change", Self::change_view, true)),
            (2, ("new view", Self::begin_view, leads)),
            (2, ("status", Self::tell_status, true)),
            (1, ("fetch", Self::fetch, true)),
            (2, ("tell a mount", Self::tell_mount, true)),
            (1, ("replay", Self::replay, true)),
            (5, ("request", Self::request, true)),
        ]
    }

    fn pause(&mut self, pause: Pause) {
        let is_changing = self.change.is_some();
        match pause {
            Pause::For(nanos) => self.until(nanos, |_| false),
            Pause::Message(kind) => {
                let last = |run: &Self| run.arrivals[kind as usize];
                let before = last(self);
                let came = self.until(1100 * MILLI, |run| last(run) != before);
                self.focus = if came { last(self).1 } else { self.focus };
                came
            }
            Pause::Returned => self.until(SECOND, Self::have_calls_returned),
            Pause::Stable => self.until_more(300 * MILLI, |of| of.replica.stable().0, u64::max),
            Pause::View => {
                let begun = |of: &Server| of.replica.view().0 * u64::from(of.replica.is_active());
                self.until_more(1200 * MILLI, begun, u64::wrapping_add)
            }
            Pause::Epoch if is_changing => {
                self.until_more(SECOND, |of| of.known.members.generation, u64::wrapping_add)
            }
            Pause::Voting if is_changing => self.until(1500 * MILLI, |run| {
                run.net.hosts.last().is_some_and(|last| last.known.members.generation > 0)
                    && run.net.hosts.last().is_some_and(|last| last.replica.is_voting())
            }),
            Pause::Quiet | Pause::Epoch | Pause::Voting => {
                self.until(50 * MILLI, |run| run.net.is_quiet())
            }
        };
    }

    /// Runs until the sum or the maximum of a number of all machines has grown.
    fn until_more(&mut self, nanos: u64, of: fn(&Server) -> u64, all: fn(u64, u64) -> u64) -> bool {
        let count = |run: &Self| run.net.hosts.iter().map(of).fold(0, all);
        let before = count(self);
        self.until(nanos, |run| count(run) > before)
    }

    pub(crate) fn have_calls_returned(&self) -> bool {
        self.calls.is_empty()
    }

    /// The place of a correct machine: the same as last time, the one that lags most, or any.
    pub(crate) fn some_machine(&mut self, dice: &mut Dice<'_>) -> usize {
        let (all, drawn): (Vec<usize>, _) = (self.correct().collect(), usize::from(dice.byte()));
        let laggard = all.iter().min_by_key(|at| self.net.hosts[**at].replica.reached());
        self.focus = match drawn % 8 {
            0..=2 => self.focus,
            3 | 4 => laggard.copied().unwrap_or(self.focus),
            _ => all[drawn / 8 % all.len()],
        };
        self.focus
    }

    fn some_name(&self, dice: &mut Dice<'_>, back: &[u32]) -> Name {
        let Name(parent, next) = self.judge.names.next(dice.pick(&self.judge.names.parents()));
        Name(parent, next.saturating_sub(dice.pick(back)))
    }

    fn poll(&mut self) {
        let name = self.judge.names.next(bftfs_fs::ROOT);
        for at in 0..self.net.users.len() {
            let polls = self.cast.polls && self.cast.mounts[at] != Mode::Strict;
            if polls && self.is_idle(at) && !self.has_cached(at, name) {
                self.call(at, name.lookup());
                self.until(5 * HOP, |run| run.is_idle(at));
            }
        }
    }

    pub(crate) fn mkdir(&mut self, dice: &mut Dice<'_>) {
        let (at, name) = (dice.below(self.net.users.len()), self.some_name(dice, &[0, 0, 0, 1]));
        self.call(at, name.mkdir());
    }

    fn lookup(&mut self, dice: &mut Dice<'_>) {
        let (at, name) = (dice.below(self.net.users.len()), self.some_name(dice, &[0, 1]));
        self.call(at, name.lookup());
    }

    /// One batch after the other, up to about the next checkpoint or the one after it.
    fn work(&mut self, dice: &mut Dice<'_>) {
        let (interval, reached) = (self.net.cluster.checkpoint_interval, self.reached());
        let next = (reached + 1).next_multiple_of(interval);
        let last = dice.pick(&[next, next, next, next - 1, next - 2, next + 1, next + interval]);
        self.order((last.saturating_sub(reached)).max(1), 30 * MILLI);
    }

    pub(crate) fn reached(&self) -> u64 {
        self.highest(|machine| machine.replica.reached().0)
    }

    /// Has so many operations ordered in turn, as long as each takes no longer than this.
    pub(crate) fn order(&mut self, count: u64, nanos: u64) {
        for _ in 0..count {
            self.call(ADMIN, Operation::Null);
            if !self.until(nanos, |run| run.is_idle(ADMIN)) {
                return;
            }
        }
    }

    /// A mount is killed, and its client may be revoked.
    fn end_mount(&mut self, dice: &mut Dice<'_>) {
        let at = 1 + dice.below(self.net.users.len() - 1);
        self.kill(at);
        if dice.one_in(2) {
            self.call(ADMIN, Operation::RevokeClient { client: self.net.users[at].id });
        }
    }

    /// Notes what the administrator's call has led to.
    pub(crate) fn follow_up(&mut self, operation: &Operation, has_succeeded: bool) {
        if let (Operation::SetReplica { .. }, Some(change)) = (operation, &mut self.change) {
            change.is_agreed = has_succeeded;
        }
    }

    fn disturb(&mut self, dice: &mut Dice<'_>) {
        let (machine, mount) = (End::Machine(self.some_machine(dice)), End::Mount(dice.below(3)));
        let end = dice.weighted(&[(5, machine), (3, End::Mount(self.cast.victim)), (1, mount)]);
        let way = dice.weighted(&[(2, (true, true)), (1, (true, false)), (1, (false, true))]);
        let rule = if dice.one_in(3) { Rule::cut(end) } else { self.some_rule(dice, end, way) };
        self.add_rule(rule);
    }

    /// A rule of the network for messages from this end, to it, or both.
    pub(crate) fn some_rule(&mut self, dice: &mut Dice<'_>, end: End, way: (bool, bool)) -> Rule {
        let kinds = if matches!(end, End::Mount(_)) { &Kind::ALL[..6] } else { &Kind::ALL[2..] };
        let (one, some) = (dice.pick(kinds).bit(), u16::from_le_bytes([dice.byte(), dice.byte()]));
        let kinds = dice.weighted(&[(5, u16::MAX), (2, one), (1, !one), (2, some)]);
        let (one, some) = (bit(End::Machine(self.some_machine(dice))), dice.byte());
        let peers =
            [(4, Ends::MAX), (3, one), (1, !one), (1, u16::from_le_bytes([some, some >> 5]))];
        let peers = dice.weighted(&peers);
        let [short, long, longer] = [1, 30, 300].map(|millis| Routing::Delay(millis * MILLI));
        let routing = dice.weighted(&[
            (9, Routing::Lose),
            (3, Routing::Hold),
            (2, short),
            (1, long),
            (1, longer),
        ]);
        Rule { end, peers, outward: way.0, inward: way.1, kinds, routing, is_lie: false }
    }

    /// All rules of the network end, or any one rule.
    fn relent(&mut self, dice: &mut Dice<'_>) {
        let (one, mut places) = (dice.below(self.rules.len()), 0..);
        if dice.one_in(2) {
            self.lift(|_| places.next() == Some(one));
        } else {
            self.lift(|rule| !rule.is_lie);
        }
    }

    /// Starts a machine that is down. If there is none, one crashes, and mostly starts at once.
    fn crash_or_restart(&mut self, dice: &mut Dice<'_>) {
        let down = self.correct().find(|at| !self.net.hosts[*at].runs);
        let at = self.some_machine(dice);
        if down.is_none() && dice.one_in(4) {
            trace!(self, "machine {at} stops");
            self.net.hosts[at].runs = false;
            return;
        }
        self.start_again(down.unwrap_or(at));
    }

    /// Starts a machine again, with its next key if that is due.
    pub(crate) fn start_again(&mut self, at: usize) {
        let is_due = self.is_key_due(at);
        trace!(self, "machine {at} starts again, with its next key: {is_due}");
        let key = if is_due { signer(NEXT_KEY) } else { &self.net.hosts[at].signer };
        self.net.restart(at, key.clone());
        self.net.flush(at);
        self.read_notes();
    }

    /// Whether a machine still has a key that a correct one knows to be replaced by its next.
    pub(crate) fn is_key_due(&self, at: usize) -> bool {
        self.change.is_some_and(|change| (change.kind, change.replica) == (ChangeKind::Key, at))
            && !has_next_key(&self.net.hosts[at])
            && self.highest(|machine| machine.known.members.generation) > 0
    }

    fn stall_store(&mut self, dice: &mut Dice<'_>) {
        let at = self.some_machine(dice);
        trace!(self, "the store of machine {at} stalls: {}", self.net.hosts[at].stores);
        if self.net.hosts[at].stores {
            self.net.hosts[at].stores = false;
        } else {
            self.net.resume_store(at);
            self.read_notes();
        }
    }

    /// Operators ask for another primary, or links report that one acknowledges nothing.
    fn rotate(&mut self, dice: &mut Dice<'_>) {
        let (one, is_silent) = (self.some_machine(dice), dice.one_in(6));
        let asked = dice.pick(&[u16::MAX, u16::MAX, !(1 << one), 1 << one]);
        for at in (0..self.net.hosts.len()).filter(|at| asked >> at & 1 == 1) {
            let machine = &self.net.hosts[at];
            let primary = machine.known.primary(machine.replica.view());
            let is_silent = is_silent && primary != machine.id;
            self.step(at, if is_silent { Input::Silent(primary) } else { Input::Rotate });
        }
    }

    fn change_members(&mut self, dice: &mut Dice<'_>) {
        use ChangeKind::{Added, Formatted, Key, Recovered, Removed};
        if self.change.is_some() {
            return;
        }
        let (n, correct) = (self.cast.replicas, self.some_machine(dice));
        let resized = if n > 4 { (Removed, n - 1) } else { (Added, n) };
        let (kind, replica) = dice.weighted(&[
            (4, (Key, correct)),
            (3, (Formatted, correct)),
            (1, (Recovered, correct)),
            (2, (Formatted, self.cast.liar)),
            (1, (Recovered, self.cast.liar)),
            (3, resized),
        ]);
        self.change = Some(Change { kind, replica, is_agreed: false });
        trace!(self, "{kind:?}: replica {replica}");
        let (begun, since) = (Record::Recovery(Recovery::Begun), self.net.nanos - 2 * LEASE_NANOS);
        match kind {
            Formatted | Added => self.add_machine(replica, NEXT_KEY, Vec::new(), since),
            Recovered => self.add_machine(replica, NEXT_KEY, vec![begun], since),
            Key | Removed => {}
        }
        let key = (kind != Removed).then(|| signer(NEXT_KEY).public());
        let former = (kind != Added).then(|| signer(replica).public());
        let replica = ReplicaId(replica.try_into().expect("there are few replicas"));
        let address = ([192, 0, 2, 1], 4800).into();
        self.call(ADMIN, Operation::SetReplica { replica, key, address, former });
    }
}
