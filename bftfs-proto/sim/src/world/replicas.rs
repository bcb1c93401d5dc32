//! Inputs, outputs and crashes of replicas, and the checks of their actions.

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::engine::{Input, Release, To};
use bftfs_proto::evidence::Evidence;
use bftfs_proto::frame::verify;
use bftfs_proto::message::{Data, Message, NewView};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};

use crate::clock::{MILLI, SimClock};
use crate::dice::Concern;
use crate::faults::{Faulty, Sabotage};
use crate::invariants::Violation;
use crate::rogue::is_rogue;
use crate::signatures;
use crate::workload::Workload;

use super::node::{AcceptedBatch, Effect, Recorded};
use super::{Event, World};

/// Reasons for which no message of a correct replica is rejected. `bftfs-node` takes those that
/// send such messages for faulty.
const NEVER_OF_CORRECT: &[&str] =
    &["Shape", "Size", "Role", "Conflict", "Hash", "Testimony", "Choice"];
/// When others notice that a replica does not answer.
const SILENCE_NANOS: u64 = 150 * MILLI;
/// Memory is checked every so many events.
const MEMORY_CHECK_STEPS: u64 = 16;
/// The digest of the state is computed from scratch for multiples of this sequence number: that
/// costs more than the rest of a step.
const STATE_CHECK_SEQS: u64 = 4;

impl<W: Workload> World<W> {
    pub(super) fn crash(&mut self, id: ReplicaId) {
        if !self.rough || self.node(id).replica().is_none() {
            return;
        }
        self.counts.crashes += 1;
        let cluster = self.cluster.id;
        let mut rng = self.dice.at(Concern::Outage(id), self.now);
        let torn = rng.u64(..);
        let forgets = self.plan.sabotage == Some(Sabotage::Amnesia)
            || self.cast.faulty.get(&id) == Some(&Faulty::Memory);
        self.node_mut(id).crash(&cluster, torn, forgets);
        if self.cast.faulty.get(&id) == Some(&Faulty::Unsynced) {
            self.node_mut(id).disk_mut().lose_unsynced();
        }
        let down = rng.u64(0..=self.plan.down_max);
        self.after(down, Event::Restart(id));
        self.schedule_silence(id);
    }

    /// The others notice that `id` does not answer. They also take the next replica for gone, which
    /// may be wrong.
    fn schedule_silence(&mut self, id: ReplicaId) {
        let next = self.cluster.ids().find(|next| next.0 > id.0).unwrap_or(ReplicaId(0));
        for about in [id, next] {
            for to in self.cluster.ids().filter(|to| *to != about).collect::<Vec<_>>() {
                self.after(SILENCE_NANOS, Event::Silence(to, about));
            }
        }
    }

    pub(super) fn schedule_crash(&mut self, id: ReplicaId) {
        if self.plan.crash_mean > 0 {
            let most = 2 * self.plan.crash_mean * self.plan.replicas as u64;
            let at = self.dice.of(Concern::Crashes(id)).u64(0..=most);
            self.after(at, Event::Doom(id));
        }
    }

    pub(super) fn doom(&mut self, id: ReplicaId) {
        if self.rough {
            self.after(0, Event::Crash(id));
            self.schedule_crash(id);
        }
    }

    pub(super) fn start(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let now = self.clock(id);
        self.node_mut(id).disk_mut().full = false;
        let clients = self.cluster.clients.clone();
        self.node_mut(id).start(now);
        if let Some(replica) = self.node_mut(id).replica_mut() {
            clients.into_iter().for_each(|(id, key)| replica.handle(now, Input::Client(id, key)));
        }
        let contradiction = self.node_mut(id).take_contradiction();
        if let Some(contradiction) = contradiction.filter(|_| self.is_correct(id)) {
            return Err(format!("the disk of {id:?} lost nothing, but {contradiction}"));
        }
        if self.node(id).is_damaged() {
            self.on_damaged(id);
        }
        self.start_policy(id);
        self.judge_durable(id)?;
        self.pump(id)?;
        self.note(id, None)
    }

    pub(super) fn deliver(
        &mut self,
        from: Principal,
        to: Principal,
        frame: &[u8],
    ) -> Result<(), Violation> {
        self.bytes_handled += frame.len() as u64;
        if self.machines.sleeps(from, self.now) || self.machines.sleeps(to, self.now) {
            return Ok(());
        }
        let Ok(message) = verify(self.network.key(from, to), from, frame) else {
            return self.on_refused(from, to);
        };
        if !self.plot.carries(from, to, &message) {
            return Ok(());
        }
        if !self.machines.carries(from, to, &message) {
            self.introduce(from, to);
            return Ok(());
        }
        match (from, to) {
            (_, Principal::Replica(id)) if self.has_revoked(id, from) => Ok(()),
            (_, Principal::Replica(id)) if self.receives(id, from, &message) => {
                self.input(id, Input::Message(from, message))
            }
            (Principal::Replica(replica), Principal::Client(_)) if self.is_rogue(to) => {
                let now = self.clock(replica);
                let hearer = self.rogues.iter_mut().find(|r| Principal::Client(r.id()) == to);
                hearer.into_iter().for_each(|rogue| rogue.receive(now, replica, message.clone()));
                Ok(())
            }
            (Principal::Replica(replica), Principal::Client(id)) => {
                // All mounts with this certificate receive it.
                let mounts = self.clients.keys().filter(|mount| self.client_of(**mount) == id);
                let mounts = mounts.filter(|mount| !self.uplinks.is_away(**mount));
                for mount in mounts.copied().collect::<Vec<_>>() {
                    self.answer(mount, replica, &message)?;
                }
                Ok(())
            }
            (Principal::Client(_), Principal::Client(_)) | (_, Principal::Replica(_)) => Ok(()),
        }
    }

    fn is_rogue(&self, who: Principal) -> bool {
        is_rogue(who, self.plan.clients)
    }

    fn has_revoked(&self, id: ReplicaId, who: Principal) -> bool {
        self.is_rogue(who) && !self.registry_changes(id).is_multiple_of(2)
    }

    /// The changes of the registry that the links of a replica follow.
    fn registry_changes(&self, id: ReplicaId) -> usize {
        self.node(id).replica().map_or(0, |replica| self.workload.registry_changes(replica.tree()))
    }

    fn on_refused(&mut self, from: Principal, to: Principal) -> Result<(), Violation> {
        self.counts.refused += 1;
        let lies = match from {
            Principal::Replica(id) => !self.is_correct(id),
            Principal::Client(_) => self.is_rogue(from),
        };
        match to {
            _ if !lies => Err(format!("a correct sender's frame was refused: {from:?} to {to:?}")),
            Principal::Replica(id) => self.input(id, Input::BadFrame(from)),
            Principal::Client(_) => Ok(()),
        }
    }

    pub(super) fn input(&mut self, id: ReplicaId, input: Input) -> Result<(), Violation> {
        let (now, vouched) = (self.clock(id), self.history.vouched(id));
        let followed = self.registry_changes(id);
        let Some(replica) = self.node_mut(id).replica_mut() else { return Ok(()) };
        let (before, transferring) = (replica.executed(), replica.is_transferring());
        let (undone_before, reached) = (replica.undone(), replica.reached());
        let early = (reached < vouched && is_read(&input)).then(|| refused_by(replica));
        let shown = new_view_in(&input).map(|new_view| (new_view, refused_by(replica)));
        signatures::take_wrong();
        replica.handle(now, input);
        let wrong = signatures::take_wrong();
        let accepted = shown.filter(|(_, refused)| refused_by(replica) == *refused);
        let undone = replica.undone() - undone_before;
        let returned = (undone > 0).then(|| (replica.reached(), replica.last_kept()));
        let reads_early = early.is_some_and(|refused| refused_by(replica) == refused);
        let ran = (replica.reached() > reached).then(|| (replica.history(), replica.reached()));
        self.counts.transfers += u64::from(transferring && !replica.is_transferring());
        self.counts.undone += undone;
        if reads_early && self.is_correct(id) {
            return Err(format!("I26: {id:?} answered for {vouched:?}, and reads at {reached:?}"));
        }
        if self.registry_changes(id) < followed && self.is_correct(id) {
            return Err(format!("I27: the links of {id:?} followed a change that was undone"));
        }
        ran.into_iter().for_each(|(history, seq)| self.history.executed_to(history, seq));
        if let Some((reached, kept)) = returned {
            self.history.undone(id, reached, kept)?;
        }
        self.judge_work(id, &wrong)?;
        // The NEW-VIEW may only serve as a proof and not start a view here.
        if let Some((new_view, _)) = accepted.filter(|_| self.is_correct(id)) {
            self.history.new_view(&new_view)?;
        }
        self.pump(id)?;
        self.note(id, Some(before))?;
        self.judge_durable(id)?;
        self.follow_members(id)
    }

    fn judge_work(&mut self, id: ReplicaId, wrong: &[PublicKey]) -> Result<(), Violation> {
        if !self.is_correct(id) {
            return Ok(());
        }
        self.history.checked(id, self.now, wrong, &self.cluster.replicas)
    }

    pub(super) fn on_synced(&mut self, id: ReplicaId, life: u64) -> Result<(), Violation> {
        let cluster = self.cluster.id;
        if !self.node_mut(id).synced(&cluster, life) {
            return Ok(());
        }
        // The checkers must know a view that it entered before they see messages that depend on it.
        self.judge_durable(id)?;
        self.pump(id)?;
        self.judge_durable(id)
    }

    pub(super) fn on_stored(&mut self, id: ReplicaId, life: u64) -> Result<(), Violation> {
        match self.node_mut(id).stored(life) {
            Some(seq) => self.input(id, Input::CheckpointDurable(seq)),
            None => Ok(()),
        }
    }

    /// Records the actions of a replica's step, to be checked once they are durable: before that, a
    /// crash may undo them, and nothing was sent. `before` is the last executed sequence number
    /// before the step, `None` at a start.
    fn note(&mut self, id: ReplicaId, before: Option<Seq>) -> Result<(), Violation> {
        if !self.is_correct(id) {
            return Ok(());
        }
        let node = &self.nodes[id.0 as usize];
        let Some(replica) = node.replica() else { return Ok(()) };
        let (executed, view) = (replica.executed(), replica.view());
        if replica.is_diverged() {
            return Err(format!("I7: {id:?} found that its state differs from a quorum's"));
        }
        self.history.same_members(id, replica.members())?;
        // A recovering replica has to catch up with its lost votes before it votes.
        if !replica.is_recovering() {
            self.history.progress(id, view, replica.stable())?;
        }
        if view > View(0) && self.is_undisturbed() {
            self.history.undisturbed(id, view, self.granted_views())?;
        }
        if self.steps.is_multiple_of(MEMORY_CHECK_STEPS) {
            let replicas = self.nodes.len();
            let (stable, held) = (replica.stable(), replica.sizes());
            self.history.memory(id, (&self.cluster, replicas), stable, &held)?;
        }
        if before == Some(executed) {
            return Ok(());
        }
        self.history.order(id, executed, before.is_none())?;
        let replica = self.node(id).replica();
        let effects = replica.map(|replica| self.effects(id, replica, before.unwrap_or_default()));
        self.node_mut(id).note(effects.unwrap_or_default());
        Ok(())
    }

    fn effects(&self, id: ReplicaId, replica: &Replica<W::Service>, before: Seq) -> Vec<Effect> {
        let executed = replica.executed();
        let decided = |seq| replica.decided(seq).map(|digest| Effect::Decided(seq, digest));
        let decided = (before.0 + 1..=executed.0).map(Seq).filter_map(decided);
        let mut effects: Vec<Effect> = decided.collect();
        let drifts = self.plan.sabotage == Some(Sabotage::StateDrift) && id.0 == 0;
        if drifts && executed.0 > 20 {
            effects.push(Effect::Reached(executed, Digest::ZERO));
        } else if executed.0.is_multiple_of(STATE_CHECK_SEQS) {
            effects.push(Effect::Reached(executed, replica.digest_from_scratch()));
        }
        effects
    }

    /// I7 at the end of a run, between replicas with the same last executed sequence number.
    pub(super) fn judge_states(&mut self) -> Result<(), Violation> {
        for id in self.correct().collect::<Vec<_>>() {
            let replica = self.node(id).replica();
            let state = replica.map(|r| (r.executed(), r.digest_from_scratch()));
            if let Some((seq, digest)) = state {
                self.history.equal_states(id, seq, digest)?;
            }
        }
        Ok(())
    }

    fn judge_durable(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let now = self.now;
        for effect in self.node_mut(id).durable_effects() {
            match effect {
                Effect::Decided(seq, digest) => self.history.agreement(id, seq, digest, now)?,
                Effect::Reached(seq, digest) => self.history.equal_states(id, seq, digest)?,
                Effect::Entered(new_view) => self.history.new_view(&new_view)?,
            }
        }
        Ok(())
    }

    /// Does the work of a driver: moves outputs to the outbox, writes records to the journal, sends
    /// messages.
    fn pump(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let life = self.node(id).life();
        let records = self.node_mut(id).poll();
        if let Some(replica) = self.node(id).replica().filter(|_| self.is_correct(id)) {
            self.history.reached(replica.reached());
        }
        for recorded in records {
            match recorded {
                Recorded::Accepted(accepted) => self.judge_accepted(id, &accepted)?,
                Recorded::Passed(seq) if self.is_correct(id) => self.history.passed(seq),
                Recorded::Passed(_) => {}
            }
        }
        if self.node_mut(id).sync() {
            let takes = self.plan.sync_time(self.dice.of(Concern::Disk(id)));
            self.after(takes, Event::Synced(id, life));
        }
        let early = self.plan.sabotage == Some(Sabotage::EarlySend);
        for release in self.node_mut(id).release(early) {
            match release {
                // Only mounts that write behind wait for nudges.
                Release::Send(_, Message::Nudge(..)) if self.behind.is_empty() => {}
                Release::Send(to, message) => {
                    if self.is_correct(id) {
                        let node = &self.nodes[id.0 as usize];
                        self.history.sent(id, &message, node.disk())?;
                    }
                    if !self.tell_policy(id, to, &message) {
                        self.send_from(id, to, &message);
                    }
                }
                Release::Checkpoint(snapshots) => {
                    self.node_mut(id).store(*snapshots);
                    let takes = self.plan.store_time(self.dice.of(Concern::Disk(id)));
                    self.after(takes, Event::Stored(id, life));
                }
                Release::Truncate(seq) => self.node_mut(id).truncate(seq),
                // The sender of a wrong signature would reconnect immediately.
                Release::Close(..) => {}
                Release::Accuse(accused, evidence) => self.judge(id, accused, &evidence)?,
                Release::Serve(to, digest) => {
                    if let Some(bytes) = self.node(id).disk().block(&digest) {
                        let message = Message::Data(Data::Block(digest, bytes));
                        self.send_from(id, To::One(to), &message);
                    }
                }
            }
        }
        let now = self.now;
        if let Some(delay) = self.node_mut(id).arm(now) {
            self.after(delay, Event::Timer(id, life));
        }
        Ok(())
    }

    /// I19 (suspects): no correct replica looks faulty to another one.
    pub(super) fn judge_rejects(&self) -> Result<(), Violation> {
        for replica in self.correct().filter_map(|id| self.node(id).replica()) {
            let status = replica.status();
            for peer in self.correct() {
                let reasons = status.rejects_by.get(&Principal::Replica(peer).to_string());
                let fault = |why: &&String| NEVER_OF_CORRECT.contains(&why.as_str());
                if let Some(why) = reasons.into_iter().flat_map(|r| r.keys()).find(fault) {
                    return Err(format!("I19: {why} of replica {peer} at replica {}", status.id));
                }
            }
        }
        Ok(())
    }

    /// I19: evidence of a correct replica proves that a faulty member is faulty.
    fn judge(
        &mut self,
        id: ReplicaId,
        accused: Principal,
        evidence: &Evidence,
    ) -> Result<(), Violation> {
        let lies = match accused {
            Principal::Replica(accused) => {
                !self.is_correct(accused) || self.machines.lied.contains(&accused)
            }
            Principal::Client(_) => self.is_rogue(accused),
        };
        if self.is_correct(id) && !(lies && evidence.held(&self.cluster)) {
            return Err(format!("{id:?} accuses {accused:?}: {evidence:?}"));
        }
        self.counts.proven.insert(evidence.name());
        Ok(())
    }

    /// Checks a batch that a replica accepted.
    fn judge_accepted(&mut self, id: ReplicaId, accepted: &AcceptedBatch) -> Result<(), Violation> {
        if !self.is_correct(id) {
            return Ok(());
        }
        self.history.accepted(accepted.digest, &accepted.requests);
        self.history.size(id, &self.cluster, accepted.requests.len(), accepted.bytes)?;
        self.history.distance(id, accepted.seq)?;
        if self.cast.faulty.get(&id) == Some(&Faulty::Clock) {
            return Ok(());
        }
        self.history.time(id, accepted.time, SimClock::latest(self.now))
    }
}

fn is_read(input: &Input) -> bool {
    matches!(input, Input::Message(_, message) if matches!(**message, Message::Read(_)))
}

fn new_view_in(input: &Input) -> Option<NewView> {
    let Input::Message(_, message) = input else { return None };
    if let Message::NewView(new_view) = &**message { Some(new_view.clone()) } else { None }
}

/// Returns the number of messages that it has refused.
fn refused_by<S: Service>(replica: &Replica<S>) -> u64 {
    replica.status().rejects.values().sum()
}
