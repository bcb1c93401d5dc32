//! Correct and Byzantine clients.

use bftfs_file_client::{FileOutput, HostOutput};
use bftfs_fs::encode_outcome;
use bftfs_proto::client::{ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::config::SESSION_NANOS;
use bftfs_proto::engine::To;
use bftfs_proto::frame::Verified;
use bftfs_proto::message::{Message, Phase, Tag};
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Wall};

use bytes::Bytes;

use crate::clock::{EPOCH, MILLI};
use crate::coverage::Branch;
use crate::dice::Concern;
use crate::handles::Programs;
use crate::invariants::Violation;
use crate::organisation::Organisation;
use crate::rogue::Rogue;
use crate::workload::{Workload, first_ticket};

use super::behind::{is_log, is_read_back};
use super::operator::TOOL;
use super::{Event, Mount, World};

/// The last reads of a mount that it may repeat.
const REPEATED_READS: usize = 3;
/// By how much the clocks of clients that cache are fast or slow, in millionths.
const PACE_PPM: u64 = 9_000;
/// The pause between two ticks of a Byzantine client, in nanoseconds.
const ROGUE_NANOS: u64 = 50 * MILLI;

impl<W: Workload> World<W> {
    pub(super) fn rogue_ids(&self) -> Vec<ClientId> {
        let organised = self.organisation.iter().flat_map(Organisation::clients);
        self.rogues.iter().map(Rogue::id).chain(organised).collect()
    }

    pub(super) fn is_rogue(&self, who: Principal) -> bool {
        matches!(who, Principal::Client(id) if self.rogue_ids().contains(&id))
    }

    pub(super) fn client_clock(&self, id: Mount) -> Now {
        Now { mono: Mono(self.local_time(id, self.now)), wall: Wall(EPOCH + self.now) }
    }

    /// The time on the monotonic clock of a mount. Where clients cache, some clocks are slow and
    /// some fast.
    fn local_time(&self, id: Mount, now: u64) -> u64 {
        let skew = now / 1_000_000 * PACE_PPM;
        match id.0 % 3 {
            1 if self.caches => now + skew,
            2 if self.caches => now - skew,
            _ => now,
        }
    }

    pub(super) fn client_input(&mut self, id: Mount, input: ClientInput) -> Result<(), Violation> {
        self.step_client(id, input)?;
        self.feed(id)
    }

    /// Passes a message to a client, and notes what it believes because of that.
    pub(super) fn tell_client(
        &mut self,
        id: Mount,
        from: ReplicaId,
        message: &Verified<Message>,
    ) -> Result<(), Violation> {
        let carries = |all: &Programs| all.carries_down(self.now, id.0 as usize, message);
        if !self.programs.as_ref().is_none_or(carries) {
            return Ok(());
        }
        let before = self.completed_by(id);
        self.client_input(id, ClientInput::Message(self.node(from).name(), message.clone()))?;
        let Message::Reply(reply) = &**message else { return Ok(()) };
        if self.is_correct(from) {
            self.history.heard(from, reply);
        }
        // A run does not wait for decisions about what idle clients order at its end.
        if self.completed_by(id) > before && !self.finished() {
            let correct =
                self.cluster.quorum().saturating_sub(self.cluster.f().max(self.cast.liars.len()));
            // While members change, a client may know another quorum.
            let needed = if self.operator.changes_members { 1 } else { correct };
            self.history.believed(reply, needed);
            match (reply.tag, reply.basis.phase) {
                (Tag::Read(..), _) => self.reach_by(from, Branch::FastRead),
                (_, Phase::Prepared(_)) => self.reach_by(from, Branch::Tentative),
                (_, Phase::Accepted(_) | Phase::Decided) => {}
            }
        }
        Ok(())
    }

    fn hits_of(&self, id: Mount) -> u64 {
        let stats = self.clients.get(&id).and_then(|(host, _)| host.client.core.cache_stats());
        stats.map_or(0, |stats| stats.hits)
    }

    fn completed_by(&self, id: Mount) -> u64 {
        let stats = self.clients.get(&id).map(|(host, _)| host.client.core.stats());
        stats.map_or(0, |stats| stats.ordered + stats.reads)
    }

    pub(super) fn on_client_timer(&mut self, id: Mount) -> Result<(), Violation> {
        let local = self.local_time(id, self.now);
        let Some((host, armed)) = self.clients.get_mut(&id) else { return Ok(()) };
        // This timer was replaced by an earlier one.
        if armed.take_if(|at| *at == self.now).is_none() {
            return Ok(());
        }
        if let Some(end) =
            self.programs.as_ref().and_then(|it| it.wakes_at(self.now, id.0 as usize))
        {
            *armed = Some(end);
            self.after(end - self.now, Event::ClientTimer(id));
            return Ok(());
        }
        if host.client.core.poll_timeout().is_some_and(|due| due.0 <= local) {
            self.client_input(id, ClientInput::Timeout)?;
        }
        let now = self.client_clock(id);
        self.clients.get_mut(&id).into_iter().for_each(|(host, _)| host.on_timeout(now));
        self.drain_client(id)?;
        self.feed(id)
    }

    pub(super) fn step_client(&mut self, id: Mount, input: ClientInput) -> Result<(), Violation> {
        let now = self.client_clock(id);
        if let Some((host, _)) = self.clients.get_mut(&id) {
            host.handle(now, input);
        }
        self.drain_client(id)
    }

    pub(super) fn drain_client(&mut self, id: Mount) -> Result<(), Violation> {
        let now = self.client_clock(id);
        while let Some((host, _)) = self.clients.get_mut(&id)
            && let Some(output) = host.poll_output(now)
        {
            let is_withdrawal = host.client.is_withdrawal;
            self.programs.iter().for_each(|all| all.observe(self.now, id.0 as usize, &output));
            match output {
                HostOutput::Client(output) => self.on_client_output(id, output)?,
                HostOutput::Files(output) => self.on_file_output(id, output, is_withdrawal)?,
                HostOutput::Notice(_) => {}
            }
        }
        self.arm_client(id);
        Ok(())
    }

    fn on_file_output(
        &mut self,
        id: Mount,
        output: FileOutput,
        is_withdrawal: bool,
    ) -> Result<(), Violation> {
        match output {
            FileOutput::Complete { .. } if self.programs.is_some() => self.counts.completed += 1,
            // A file client withdraws only the changes of a session that is lost.
            FileOutput::Complete { ticket, result: Err(Failure::Deadline) } if is_withdrawal => {
                self.complete(ticket, Err(Failure::SessionLost))?;
            }
            FileOutput::Complete { ticket, result } => {
                self.complete(ticket, result.map(|outcome| encode_outcome(&outcome)))?;
            }
            FileOutput::Send { operation, .. } if is_log(&operation) => self.reach(Branch::Log),
            FileOutput::Send { operation, .. } if is_read_back(&operation) => {
                self.reach(Branch::ReadBack);
            }
            FileOutput::Lost { changes, .. } => {
                self.reach(Branch::Loss);
                self.workload.lost(id.0, changes);
            }
            FileOutput::Undecodable => return Err("I13: an answer is malformed".into()),
            FileOutput::Send { .. }
            | FileOutput::Withdraw(_)
            | FileOutput::Rescue(_)
            | FileOutput::Late(_) => {}
        }
        Ok(())
    }

    fn on_client_output(&mut self, id: Mount, output: ClientOutput) -> Result<(), Violation> {
        match output {
            ClientOutput::Send { to, message } => {
                self.note_issued(&message);
                let carries = |all: &Programs| all.carries_up(self.now, id.0 as usize, &message);
                if self.programs.as_ref().is_none_or(carries) {
                    self.send_up(id, to, &message);
                }
            }
            ClientOutput::Event(ClientEvent::SessionLost { .. }) => self.on_session_lost(id),
            ClientOutput::Event(_) => {}
            ClientOutput::Members(members) => {
                let address = self.client_of(id);
                self.history.agreed_members(Principal::Client(address), &members)?;
                self.links.clients.get_mut(&address).map(|end| end.file.follow(members));
                self.reach(Branch::ClientFollows);
            }
            ClientOutput::Left => drop(self.outstanding.remove(&leaving(id))),
            ClientOutput::Complete { ticket, result } => self.complete(ticket, result)?,
        }
        Ok(())
    }

    /// An operation of the workload has a result.
    pub(super) fn complete(
        &mut self,
        ticket: u64,
        result: Result<Bytes, Failure>,
    ) -> Result<(), Violation> {
        let is_doomed =
            self.outstanding.remove(&ticket).is_some_and(|of| self.doomed.contains(&of));
        self.counts.completed += 1;
        self.plot.is_believed = true;
        if !is_doomed {
            self.judge_wait(ticket)?;
        }
        self.tell_operator(ticket, result.as_ref().ok())?;
        match result {
            Ok(result) => self.workload.complete(ticket, &result),
            Err(Failure::ResultLost) if self.workload.may_be_lost(ticket) => Ok(()),
            // The operation may have been executed. Its result ended with the session.
            Err(Failure::SessionLost | Failure::ResultLost)
                if self.sessions_are_short() || is_doomed =>
            {
                Ok(())
            }
            Err(why) => Err(format!("I13: {ticket} failed: {why}")),
        }
    }

    pub(super) fn sessions_are_short(&self) -> bool {
        self.cluster.session_nanos < SESSION_NANOS
    }

    pub(super) fn note_issued(&mut self, message: &Message) {
        if let Message::Request(request) = message {
            self.history.issued(request.digest(&self.cluster.id), request);
        }
    }

    fn arm_client(&mut self, id: Mount) {
        let local = self.local_time(id, self.now);
        let Some((host, armed)) = self.clients.get_mut(&id) else { return };
        let Some(due) = host.poll_timeout() else { return };
        let wait = due.0.saturating_sub(local);
        // A slow clock takes longer.
        let wait = if self.caches { wait.saturating_add(wait / 100) } else { wait };
        let due = self.now.saturating_add(wait);
        if armed.is_none_or(|at| due < at) {
            let at = due.max(self.now + 1);
            *armed = Some(at);
            self.after(at - self.now, Event::ClientTimer(id));
        }
    }

    /// Whether a mount soon becomes idle: one does in half of the runs with several. Its session
    /// must stay open.
    pub(super) fn idles(&self, id: Mount) -> bool {
        let last = self.plan.clients * self.plan.mounts - 1;
        id == TOOL
            || self.programs.is_some()
            || last > 0 && id.0 == last && self.plan.operations.is_multiple_of(2)
    }

    /// Returns how many operations a mount may have submitted by now.
    pub(super) fn operations(&self, id: Mount) -> u64 {
        if id == TOOL || self.programs.is_some() {
            0
        } else if self.idles(id) {
            3
        } else if self.operator.is_there {
            self.plan.operations / 3 + self.operator.bursts * (4 + self.plan.operations / 10)
        } else {
            self.plan.operations
        }
    }

    /// The ticket for the next operation of a mount, which is outstanding from now on.
    pub(super) fn next_ticket(&mut self, id: Mount) -> u64 {
        let submitted = self.submitted.entry(id).or_default();
        *submitted += 1;
        let ticket = leaving(id) + *submitted;
        self.outstanding.insert(ticket, id);
        self.waits.submitted.insert(ticket, self.now);
        ticket
    }

    pub(super) fn feed_all(&mut self) -> Result<(), Violation> {
        self.clients
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|id| self.feed(id))
    }

    /// Submits operations until the client has as many outstanding as it may.
    pub(super) fn feed(&mut self, id: Mount) -> Result<(), Violation> {
        if self.is_away(Principal::Client(self.client_of(id))) {
            return Ok(());
        }
        let operations = self.operations(id);
        loop {
            let submitted = self.submitted.entry(id).or_default();
            let mine = self.outstanding.values().filter(|of| **of == id).count() as u64;
            if *submitted >= operations && mine == 0 {
                // An idle client keeps its session.
                let stays = self.idles(id) || !self.operator.is_done();
                return if stays { Ok(()) } else { self.leave(id) };
            }
            let is_idle = self.uplinks.is_idle(id, self.now);
            if *submitted >= operations || mine >= self.plan.outstanding || is_idle {
                return Ok(());
            }
            let ticket = self.next_ticket(id);
            let (operation, how) = self.next_operation(id, ticket);
            let hits = self.hits_of(id);
            self.submit(id, ticket, operation, how)?;
            if self.hits_of(id) > hits && !self.outstanding.contains_key(&ticket) {
                self.reach(Branch::CachedRead);
            }
            self.trouble_uplink(id);
        }
    }

    /// A new operation, or one of the last reads of the mount again.
    fn next_operation(&mut self, id: Mount, ticket: u64) -> (Bytes, How) {
        let reads = self.reads.entry(id).or_default();
        let rng = self.dice.of(Concern::Work(id.0));
        if self.caches
            && rng.u8(0..4) > 0
            && let Some(earlier) = rng.choice(reads.iter())
            && let Some(operation) = self.workload.repeat(ticket, *earlier)
        {
            return (operation, How::Read);
        }
        let (operation, how) = self.workload.next_operation(rng, ticket);
        if how == How::Read {
            reads.push_front(ticket);
            reads.truncate(REPEATED_READS);
        }
        (operation, how)
    }

    /// Closes the session of a client that has completed all operations. The run waits for that,
    /// too.
    fn leave(&mut self, id: Mount) -> Result<(), Violation> {
        if self.left.contains(&id) || !self.has_returned(id)? || !self.left.insert(id) {
            return Ok(());
        }
        self.outstanding.insert(leaving(id), id);
        self.step_client(id, ClientInput::Leave)
    }

    pub(super) fn tick_rogue(&mut self, index: usize) {
        let now = Now { mono: Mono(self.now), wall: Wall(EPOCH + self.now) };
        let workload = &self.workload;
        let Some(rogue) = self.rogues.get_mut(index) else { return };
        let from = Principal::Client(rogue.id());
        let outgoing = rogue.tick(now, |rng| workload.rogue_operation(rng));
        for (to, message) in outgoing {
            self.note_issued(&message);
            self.send(from, To::One(Principal::Replica(to)), &message);
        }
        self.after(ROGUE_NANOS, Event::Rogue(index));
    }
}

/// The ticket for closing a client's session, below those of its operations.
fn leaving(id: Mount) -> u64 {
    first_ticket(id.0)
}
