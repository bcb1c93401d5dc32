//! Inputs, outputs and crashes of replicas, and the checks of their actions.

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::engine::{Input, Release, To};
use bftfs_proto::frame::verify;
use bftfs_proto::message::{Data, Message, NewView, Phase};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{Mono, Principal, ReplicaId, Seq, View};

use crate::clock::{MILLI, SimClock};
use crate::coverage::Branch;
use crate::dice::Concern;
use crate::faults::{Faulty, Sabotage};
use crate::invariants::Violation;
use crate::signatures;
use crate::workload::Workload;

use super::node::{AcceptedBatch, Effect, Recorded};
use super::storage::Parked;
use super::{Event, World};

/// When others notice that a replica does not answer.
const SILENCE_NANOS: u64 = 150 * MILLI;
/// Memory is checked every so many events.
const MEMORY_CHECK_STEPS: u64 = 16;
/// The digest of the state is computed from scratch for multiples of this sequence number: that
/// costs more than the rest of a step.
const STATE_CHECK_SEQS: u64 = 4;

impl<W: Workload> World<W> {
    /// A replica crashes in the safety phase, and starts again after a while.
    pub(super) fn crash(&mut self, id: ReplicaId) -> Result<(), Violation> {
        if !self.rough || self.node(id).replica().is_none() || self.is_parting(id) {
            return Ok(());
        }
        let mut rng = self.dice.at(Concern::Outage(id), self.now);
        let (torn, down) = (rng.u64(..), rng.u64(0..=self.plan.down_max));
        self.after(down, Event::Restart(id));
        self.stop(id, torn)
    }

    /// Whether a replica has halted to give up its place. It may be the only one with the proof of
    /// the next members, so the others wait if it fails (`docs/protocol.md`, members).
    pub(super) fn is_parting(&self, id: ReplicaId) -> bool {
        self.node(id).replica().is_some_and(Replica::is_replaced)
    }

    /// The machine loses power.
    pub(super) fn stop(&mut self, id: ReplicaId, torn: u64) -> Result<(), Violation> {
        if self.node(id).replica().is_none() {
            return Ok(());
        }
        self.judge_rejects(id)?;
        self.counts.crashes += 1;
        let cluster = self.cluster.id;
        let forgets = self.plan.sabotage == Some(Sabotage::Amnesia)
            || self.cast.faulty.get(&id) == Some(&Faulty::Memory);
        self.node_mut(id).crash(&cluster, torn, forgets);
        if self.cast.faulty.get(&id) == Some(&Faulty::Unsynced) {
            self.node_mut(id).disk_mut().lose_unsynced();
        }
        self.schedule_silence(self.node(id).name());
        Ok(())
    }

    /// The others notice that a replica does not answer. They also take the next one for gone,
    /// which may be wrong.
    fn schedule_silence(&mut self, name: ReplicaId) {
        let next = self.cluster.ids().find(|next| next.0 > name.0).unwrap_or(ReplicaId(0));
        for about in [name, next] {
            let others = self.members().filter(|to| self.node(*to).name() != about);
            for to in others.collect::<Vec<_>>() {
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
        if self.node(id).life() > 0 {
            self.reach_by(id, Branch::Restart);
        }
        let mut clients = self.cluster.clients.clone();
        clients.retain(|id, _| id.as_replica().is_none());
        self.note_start(id);
        self.choose_page_budget(id);
        self.node_mut(id).start(now, clients);
        self.restart_if_given_up(id);
        self.follow_registry(id)?;
        self.follow_members(id)?;
        let contradiction = self.node_mut(id).take_contradiction();
        if let Some(contradiction) = contradiction.filter(|_| self.is_correct(id)) {
            return Err(format!("the disk of {id:?} lost nothing, but {contradiction}"));
        }
        if self.node(id).is_damaged() {
            self.on_damaged(id);
        }
        self.start_policy(id);
        self.machines().collect::<Vec<_>>().into_iter().for_each(|other| self.connect(id, other));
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
        if self.is_away(from) || self.is_away(to) {
            return Ok(());
        }
        let sender = self.name(from);
        let Ok(message) = verify(self.network.key(from, to), sender, frame) else {
            return self.on_refused(from, to);
        };
        if !self.plot.carries(from, to, &message) || !self.carries(from, to, &message) {
            return Ok(());
        }
        match (from, to) {
            (_, Principal::Replica(id)) if self.receives(id, sender, &message) => {
                if matches!(*message, Message::Read(_)) {
                    self.node_mut(id).last_read = Some((from, frame.to_vec()));
                }
                self.input(id, Input::Message(sender, message))
            }
            (Principal::Replica(replica), Principal::Client(_)) if self.is_rogue(to) => {
                let (now, name) = (self.clock(replica), self.node(replica).name());
                let hearer = self.rogues.iter_mut().find(|r| Principal::Client(r.id()) == to);
                hearer.into_iter().for_each(|rogue| rogue.receive(now, name, message.clone()));
                self.organisation.iter_mut().for_each(|it| it.receive(name, to, &message));
                Ok(())
            }
            (Principal::Replica(replica), Principal::Client(address)) => {
                // All mounts with this certificate receive it.
                let mut mounts = self.mounts_at(address);
                mounts.retain(|mount| !self.uplinks.is_away(*mount));
                mounts.into_iter().try_for_each(|mount| self.answer(mount, replica, &message))
            }
            (Principal::Client(_), Principal::Client(_)) | (_, Principal::Replica(_)) => Ok(()),
        }
    }

    fn on_refused(&mut self, from: Principal, to: Principal) -> Result<(), Violation> {
        self.counts.refused += 1;
        let lies = match from {
            Principal::Replica(id) => !self.is_correct(id),
            Principal::Client(_) => self.is_rogue(from),
        };
        match to {
            _ if !lies => Err(format!("a correct sender's frame was refused: {from:?} to {to:?}")),
            Principal::Replica(id) => self.input(id, Input::BadFrame(self.name(from))),
            Principal::Client(_) => Ok(()),
        }
    }

    pub(super) fn input(&mut self, id: ReplicaId, input: Input) -> Result<(), Violation> {
        let now = self.clock(id);
        let outdated = self.note_question(id, &input);
        let Some(signs) = self.signs(id) else { return Ok(()) };
        let Some(replica) = self.nodes[id.0 as usize].replica() else { return Ok(()) };
        let before = replica.executed();
        let outdated = outdated.err().map(|violation| (violation, refused_by(replica)));
        let shown = new_view_in(&input).map(|new_view| (new_view, refused_by(replica)));
        let is_proof = is_proof(&input);
        let was_replaced = replica.is_replaced();
        signatures::take_wrong();
        let parked = Parked::of(replica);
        self.trouble_reads(id);
        self.node_mut(id).handle(now, input);
        self.restart_if_given_up(id);
        self.note_resumed(id, parked);
        let Some(replica) = self.nodes[id.0 as usize].replica() else { return Ok(()) };
        let wrong = signatures::take_wrong();
        let accepted = shown.filter(|(_, refused)| refused_by(replica) == *refused);
        let returned =
            (replica.undone() > signs.undone).then(|| (replica.reached(), replica.last_kept()));
        // A replica that has halted counts nothing as refused, and reads nothing.
        let has_answered = |(_, refused): &(_, u64)| refused_by(replica) == *refused;
        if let Some((violation, _)) = outdated.filter(has_answered).filter(|_| !was_replaced) {
            return Err(violation);
        }
        let followed = self.node(id).followed;
        self.follow_registry(id)?;
        self.follow_members(id)?;
        if let Some((reached, kept)) = returned {
            self.history.undone(id, reached, kept)?;
            self.repeat_last_read(id);
        }
        // When a client gets a new key, all its waiting requests are checked once.
        if self.node(id).followed == followed {
            self.judge_work(id, &wrong)?;
        }
        // The NEW-VIEW may only serve as a proof and not start a view here.
        if let Some((new_view, _)) = accepted.filter(|_| self.is_correct(id) && !was_replaced) {
            self.history.new_view(&new_view)?;
        }
        self.pump(id)?;
        self.follow_members(id)?;
        self.count_branches(id, &signs, is_proof);
        self.note(id, Some(before))?;
        self.judge_durable(id)
    }

    fn signs(&self, id: ReplicaId) -> Option<Signs> {
        let (node, replica) = (self.node(id), self.node(id).replica()?);
        Some(Signs {
            generation: replica.members().generation,
            level: if self.operator.upgrades { replica.level() } else { 0 },
            undone: replica.undone(),
            is_transferring: replica.is_transferring(),
            skipped: node.disk().blocks().skipped(),
            mended: node.disk().mended(),
        })
    }

    /// A replica has handled an input, which may be the proof of later members.
    fn count_branches(&mut self, id: ReplicaId, before: &Signs, is_proof: bool) {
        let Some(now) = self.signs(id) else { return };
        let has_fetched = before.is_transferring && !now.is_transferring;
        self.counts.transfers += u64::from(has_fetched);
        self.counts.undone += now.undone - before.undone;
        let branches = [
            (Branch::Epoch, now.generation > before.generation),
            (Branch::Chain, now.generation > before.generation && is_proof),
            (Branch::Level, now.level > before.level),
            (Branch::Undo, now.undone > before.undone),
            (Branch::Skipped, now.skipped > before.skipped),
            (Branch::Repair, now.mended > before.mended),
        ];
        branches
            .into_iter()
            .filter(|(_, is)| *is)
            .for_each(|(branch, _)| self.reach_by(id, branch));
    }

    fn judge_work(&mut self, id: ReplicaId, wrong: &[PublicKey]) -> Result<(), Violation> {
        if !self.is_correct(id) {
            return Ok(());
        }
        self.history.checked(id, self.now, wrong, &self.machines.keys)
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
            Some(seq) => {
                self.chill(id);

                self.input(id, Input::CheckpointDurable(seq))
            }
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
        self.judge_halt(id)?;
        let node = &self.nodes[id.0 as usize];
        let Some(replica) = node.replica() else { return Ok(()) };
        let (executed, view) = (replica.executed(), replica.view());
        self.history.same_members(id, replica.members())?;
        // A recovering replica has to catch up with its lost votes before it votes.
        if !replica.is_recovering() {
            self.history.progress(id, view, replica.stable())?;
        }
        self.judge_view_on_sites(id, view)?;
        if view > View(0) && self.is_undisturbed() {
            let excused = self.views_for_former_keys() + self.views_for_late_requests();
            // Such a view change may bring a Byzantine primary.
            if (1..=excused).all(|view| self.is_correct(self.cluster.primary(View(view)))) {
                let reasons = || self.node(id).replica().map(|it| it.status().suspicions);
                let judged = self.history.undisturbed(id, view, self.granted_views() + excused);
                judged.map_err(|why| format!("{why}: {:?}", reasons().unwrap_or_default()))?;
            }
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
                Effect::Entered(new_view) => {
                    self.history.entered(id, &new_view);
                    self.history.new_view(&new_view)?;
                }
                Effect::Said(said) => self.history.said(id, said),
            }
        }
        Ok(())
    }

    /// Does the work of a driver: moves outputs to the outbox, writes records to the journal, sends
    /// messages.
    fn pump(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let life = self.node(id).life();
        let records = self.node_mut(id).poll();
        if self.node(id).life() != life {
            self.restart_if_given_up(id);
            return Ok(());
        }
        self.start_reads(id);
        if let Some(replica) = self.nodes[id.0 as usize].replica().filter(|_| self.is_correct(id)) {
            self.history.reached(replica.reached());
            self.history.ran(replica.last_batches());
        }
        for recorded in records {
            match recorded {
                Recorded::Accepted(accepted) => self.judge_accepted(id, &accepted)?,
                Recorded::Passed(seq) if self.is_correct(id) => self.history.passed(seq),
                Recorded::Said(said) if self.is_correct(id) => {
                    self.node_mut(id).note(vec![Effect::Said(said)]);
                    if matches!(said.basis.phase, Phase::Accepted(_)) {
                        self.reach(Branch::FastPath);
                    }
                }
                Recorded::Reached(branch) => self.reach_by(id, branch),
                Recorded::Passed(_) | Recorded::Said(_) => {}
            }
        }
        if self.node_mut(id).sync() {
            let takes = self.plan.sync_time(self.dice.of(Concern::Disk(id)));
            self.after_disk(takes, Event::Synced(id, life));
        }
        let early = self.plan.sabotage == Some(Sabotage::EarlySend);
        let now = self.now;
        for release in self.node_mut(id).release(Mono(now), early) {
            match release {
                // Only mounts that write behind wait for nudges.
                Release::Send(_, Message::Nudge(..)) if !self.has_file_clients() => {}
                Release::Send(to, message) => self.release(id, to, &message)?,
                Release::Checkpoint(snapshots) => {
                    if snapshots.rewrite {
                        self.reach_by(id, Branch::Transfer);
                    }
                    self.node_mut(id).store(*snapshots);
                    let takes = self.plan.store_time(self.dice.of(Concern::Disk(id)));
                    self.after_disk(takes, Event::Stored(id, life));
                }
                Release::Truncate(seq) => self.node_mut(id).truncate(seq),
                // The sender of a wrong signature would reconnect immediately.
                Release::Close(..) => {}
                Release::Accuse(whom, evidence) => self.judge_accusation(id, whom, &evidence)?,
                Release::Serve(to, digest) => {
                    if let Some(bytes) = self.node(id).disk().block(&digest) {
                        let message = Message::Data(Data::Block(digest, bytes));
                        self.send_from(id, To::One(to), &message);
                    }
                }
            }
        }
        if let Some(delay) = self.node_mut(id).arm(now) {
            self.after(delay, Event::Timer(id, life));
        }
        Ok(())
    }

    pub(super) fn after_disk(&mut self, takes: u64, event: Event) {
        if self.rough {
            self.waits.calm_at = self.waits.calm_at.max(self.now + takes);
        }
        self.after(takes, event);
    }

    fn release(&mut self, id: ReplicaId, to: To, message: &Message) -> Result<(), Violation> {
        if self.is_correct(id) {
            self.history.sent(id, message, self.nodes[id.0 as usize].disk())?;
            self.judge_duties(id, message)?;
            if matches!(message, Message::PrePrepare(proposal) if proposal.fast) {
                self.trouble_fast_proposal(id);
            }
        }
        let is_proof = matches!(message, Message::Data(Data::Stable(..)) | Message::Members(_));
        if matches!(message, Message::Recall(..)) {
            self.reach_by(id, Branch::Recall);
        } else if is_proof && self.is_parting(id) {
            self.reach_by(id, Branch::Parting);
        }
        if to != To::One(Principal::Client(self.node(id).name().as_client())) {
            self.send_from(id, to, message);
        }
        Ok(())
    }

    /// Checks a batch that a replica accepted.
    fn judge_accepted(&mut self, id: ReplicaId, accepted: &AcceptedBatch) -> Result<(), Violation> {
        if !self.is_correct(id) {
            return Ok(());
        }
        if self.cast.faulty.get(&id) != Some(&Faulty::Clock) {
            self.history.time(id, accepted.time, SimClock::latest(self.now))?;
            self.history.dated(&accepted.digest, accepted.time, SimClock::earliest(self.now));
        }
        self.history.accepted(accepted.digest, &accepted.requests);
        self.history.size(id, &self.cluster, accepted.requests.len(), accepted.bytes)?;
        self.history.distance(id, accepted.seq)
    }
}

fn is_proof(input: &Input) -> bool {
    matches!(input, Input::Message(_, message) if matches!(**message, Message::Members(_)))
}

/// What shows the branches that an input takes.
struct Signs {
    generation: u64,
    level: u32,
    undone: u64,
    is_transferring: bool,
    skipped: u64,
    mended: u64,
}

fn new_view_in(input: &Input) -> Option<NewView> {
    let Input::Message(_, message) = input else { return None };
    if let Message::NewView(new_view) = &**message { Some(new_view.clone()) } else { None }
}

/// Returns the number of messages that it has refused.
fn refused_by<S: Service>(replica: &Replica<S>) -> u64 {
    replica.status().rejects.values().sum()
}
