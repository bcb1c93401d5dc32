//! Liveness. After the last step, links, machines and stores work again, and the cluster must serve
//! although the liar is silent or goes on as it was.

use bftfs_fs::policy::{SILENCE_NANOS_MAX, TICK_NANOS};
use bftfs_proto::client::ClientInput;
use bftfs_proto::config::{LEASE_NANOS, VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use bftfs_proto::level::LEVEL_MIN;

use crate::judge::names::Name;
use crate::moves::{ADMIN, Change, ChangeKind};
use crate::net::machines::Machine;
use crate::net::{NEXT_KEY, Net, SECOND, trace};
use crate::script::Mode;

/// How long a faulty primary may hold up a call if no view has failed before.
const FAILOVER_NANOS: u64 = 4 * SECOND;

impl Net<'_> {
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
            self.expect("the next epoch does not begin", |net| {
                net.members().all(|member| member.known.members.generation > 0)
                    && net.correct().all(|at| !net.is_key_due(at))
            });
        }
        for parent in self.judge.names.parents() {
            let last = self.judge.names.next(parent).1.checked_sub(1);
            last.into_iter().for_each(|last| self.call(ADMIN, Name(parent, last).lookup()));
        }
        for _ in 0..if self.cast.ends_long { self.cluster.window + 1 } else { 1 } {
            self.order(1, 0);
            self.expect("a later call does not return", Self::have_calls_returned);
        }
        // At level 1, a faulty replica can use up the numbers of its successor's sessions.
        if self.cast.level > LEVEL_MIN {
            self.run(if self.change.is_some() { TICK_NANOS } else { 0 });
            let begun = self.nanos;
            let waits = |member: &Machine| member.reports_since.is_some_and(|at| at <= begun);
            self.expect("a replica cannot report", |net| !net.members().any(waits));
        }
    }

    fn mend(&mut self) {
        let had_faults = self.disturbed > 0;
        self.lift(|rule| !rule.is_lie);
        for at in self.correct() {
            if !self.machines[at].runs {
                self.start_again(at);
            }
            self.stall(at, false);
        }
        for at in (0..self.mounts.len()).filter(|_| had_faults) {
            self.mounts[at].known.ids().for_each(|id| self.tell(at, ClientInput::Connected(id)));
        }
    }

    /// A machine that recovers without state counts as faulty, so beside it the liar has to behave.
    /// Returns false if its earlier lies still keep that machine from voting.
    fn await_recovery(&mut self) -> bool {
        let is_second = |change: Change| {
            change.kind == ChangeKind::Recovered && change.replica != self.cast.liar
        };
        let has_recovered = |net: &Self| net.machines.iter().all(|of| !of.replica.is_recovering());
        if !self.change.is_some_and(is_second) || has_recovered(self) {
            return true;
        }
        self.behave();
        self.until(FAILOVER_NANOS, has_recovered)
    }

    /// The correct machines that have a place when all that was agreed is in effect.
    fn members(&self) -> impl Iterator<Item = &Machine> {
        let change = self.change.filter(|change| change.is_agreed);
        let has_place = move |at: &usize| match change {
            Some(Change { kind, replica, .. }) => *at != replica || kind == ChangeKind::Key,
            None => self.machines[*at].key != NEXT_KEY,
        };
        self.correct().filter(has_place).map(|at| &self.machines[at])
    }

    /// Runs until `done`, which must be within the bound. Meanwhile the operator does its part.
    fn expect(&mut self, otherwise: &str, done: impl Fn(&Self) -> bool) {
        let (begun, bound) = (self.nanos, self.bound());
        let due = |net: &Self| net.correct().find(|at| net.is_key_due(*at));
        let rest = |net: &Self| (begun + bound).saturating_sub(net.nanos);
        while self.until(rest(self), |net| done(net) || due(net).is_some()) {
            let Some(at) = due(self) else { return };
            self.start_again(at);
        }
        let line = |at: usize| {
            let Machine { replica, known, .. } = &self.machines[at];
            let (status, generation) = (replica.status(), known.members.generation);
            format!(
                "\n  machine {at}: generation {generation}, view {} (begun: {}), executed {}, \
                 stable {}, waiting {}, suspicions {:?}",
                status.view,
                status.active,
                status.last_executed,
                status.last_stable,
                status.waiting,
                status.suspicions
            )
        };
        let machines: String = self.correct().map(line).collect();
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
        let is_dead = |at: usize| !self.mounts[at].runs && self.cast.mounts[at] != Mode::Strict;
        let dead = (0..self.mounts.len()).any(is_dead);
        let reclaim = if dead { 2 * SILENCE_NANOS_MAX } else { 0 };
        FAILOVER_NANOS + failed_views + leases * LEASE_NANOS + reclaim
    }
}
