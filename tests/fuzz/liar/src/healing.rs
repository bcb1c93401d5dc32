//! Liveness. After the last step, links, machines and stores work again, and the cluster must serve
//! although the liar is silent or goes on as it was.

use bftfs_fs::policy::{SILENCE_NANOS_MAX, TICK_NANOS};
use bftfs_proto::client::ClientInput;
use bftfs_proto::config::{LEASE_NANOS, VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use bftfs_proto::level::LEVEL_MIN;
use bftfs_sim::scripted::{SECOND, Server};

use crate::judge::names::Name;
use crate::moves::{ADMIN, Change, ChangeKind};
use crate::run::{Run, has_next_key, trace};
use crate::script::Mode;

/// How long a faulty primary may hold up a call if no view has failed before.
const FAILOVER_NANOS: u64 = 4 * SECOND;

impl Run<'_> {
    pub(crate) fn heal(&mut self) {
        trace!(self, "HEALING");
        self.mend();
        if !self.await_recovery() {
            return;
        }
        if self.cast.ends_mute {
            self.fall_silent();
        }
        self.expect("a call does not return", Self::have_calls_returned);
        if self.change.is_some_and(|change| change.is_agreed) {
            self.expect("the next epoch does not begin", |run| {
                run.members().all(|member| member.known.members.generation > 0)
                    && run.correct().all(|at| !run.is_key_due(at))
            });
        }
        for parent in self.judge.names.parents() {
            let last = self.judge.names.next(parent).1.checked_sub(1);
            last.into_iter().for_each(|last| self.call(ADMIN, Name(parent, last).lookup()));
        }
        for _ in 0..if self.cast.ends_long { self.net.cluster.window + 1 } else { 1 } {
            self.order(1, 0);
            self.expect("a later call does not return", Self::have_calls_returned);
        }
        // At level 1, a faulty replica can use up the numbers of its successor's sessions.
        if self.cast.level > LEVEL_MIN {
            self.run(if self.change.is_some() { TICK_NANOS } else { 0 });
            let begun = self.net.nanos;
            let waits = |member: &Server| member.reports_since.is_some_and(|at| at <= begun);
            self.expect("a replica cannot report", |run| !run.members().any(waits));
        }
    }

    fn mend(&mut self) {
        let had_faults = self.disturbed > 0;
        self.lift(|rule| !rule.is_lie);
        for at in self.correct() {
            if !self.net.hosts[at].runs {
                self.start_again(at);
            }
            self.net.resume_store(at);
            self.read_notes();
        }
        for at in (0..self.net.users.len()).filter(|_| had_faults) {
            let ids = self.net.users[at].known.ids();
            ids.for_each(|id| self.net.tell(at, ClientInput::Connected(id)));
            self.read_notes();
        }
    }

    /// A machine that recovers without state counts as faulty, so beside it the liar has to behave.
    /// Returns false if its earlier lies still keep that machine from voting.
    fn await_recovery(&mut self) -> bool {
        let is_second = |change: Change| {
            change.kind == ChangeKind::Recovered && change.replica != self.cast.liar
        };
        let has_recovered = |run: &Self| run.net.hosts.iter().all(|of| !of.replica.is_recovering());
        if !self.change.is_some_and(is_second) || has_recovered(self) {
            return true;
        }
        self.behave();
        self.until(FAILOVER_NANOS, has_recovered)
    }

    /// The correct machines that have a place when all that was agreed is in effect.
    fn members(&self) -> impl Iterator<Item = &Server> {
        let change = self.change.filter(|change| change.is_agreed);
        let has_place = move |at: &usize| match change {
            Some(Change { kind, replica, .. }) => *at != replica || kind == ChangeKind::Key,
            None => !has_next_key(&self.net.hosts[*at]),
        };
        self.correct().filter(has_place).map(|at| &self.net.hosts[at])
    }

    /// Runs until `done`, which must be within the bound. Meanwhile the operator does its part.
    fn expect(&mut self, otherwise: &str, done: impl Fn(&Self) -> bool) {
        let (begun, bound) = (self.net.nanos, self.bound());
        let due = |run: &Self| run.correct().find(|at| run.is_key_due(*at));
        let rest = |run: &Self| (begun + bound).saturating_sub(run.net.nanos);
        while self.until(rest(self), |run| done(run) || due(run).is_some()) {
            let Some(at) = due(self) else { return };
            self.start_again(at);
        }
        let machines = self.net.summary();
        self.judge.fail(format!("liveness: {otherwise} in {} ms{machines}", bound / 1_000_000));
    }

    /// How long a call may take from now on.
    fn bound(&self) -> u64 {
        // The timeout doubles with each view, and the liar may lead the next one, too.
        let views = self.highest(|of| of.views) + u32::from(self.change.is_some());
        let timeout = (VIEW_TIMEOUT_NANOS << views.min(8)).min(VIEW_TIMEOUT_NANOS_MAX);
        let failed_views = if views > 0 { 4 * timeout } else { 0 };
        // Promises hold up answers after a start, and while a client does not answer a recall.
        let has_started = self.change.is_some() || self.highest(|of| of.has_restarted);
        let leases = u64::from(has_started) + u64::from(self.disturbed > 0 || self.liar.has_lease);
        let is_dead = |at: usize| !self.net.users[at].runs && self.cast.mounts[at] != Mode::Strict;
        let dead = (0..self.net.users.len()).any(is_dead);
        let reclaim = if dead { 2 * SILENCE_NANOS_MAX } else { 0 };
        FAILOVER_NANOS + failed_views + leases * LEASE_NANOS + reclaim
    }
}
