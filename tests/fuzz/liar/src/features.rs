//! The states that a run reaches. Edges of the code do not tell who knows what that others do not,
//! and faults of an agreement lie there. So a search also keeps inputs for new such states.
//!
//! States are coarse, and do not name replicas: otherwise nearly every input would have a new one.

use std::hash::{DefaultHasher, Hash, Hasher};

use bftfs_fs::ROOT;
use bftfs_proto::replica::ReplicaStatus;
use bftfs_proto::types::Principal;

use crate::run::Run;

fn number(state: impl Hash) -> u16 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    let [low, high, ..] = hasher.finish().to_le_bytes();
    u16::from_le_bytes([low, high])
}

impl Run<'_> {
    pub(crate) fn note_features(&mut self, features: &mut Vec<u16>) {
        let next = self.judge.names.next(ROOT);
        let cached = [0, 1, 2].map(|at| self.has_cached(at, next));
        let running = self.correct().filter(|at| self.net.hosts[*at].runs);
        let running: Vec<_> = running.map(|at| &self.net.hosts[at]).collect();
        let all: Vec<ReplicaStatus> = running.iter().map(|of| of.replica.status()).collect();
        let count = |is: fn(&ReplicaStatus) -> bool| all.iter().filter(|of| is(of)).count().min(3);
        let (view, executed) = (self.highest(|of| of.replica.view()), self.reached());
        let stable = self.highest(|of| of.replica.stable());
        let generation = self.highest(|of| of.known.members.generation);
        let liar = &self.net.hosts[self.cast.liar];
        let leads = self.liar_leads();

        // Each replica beside the others.
        for (machine, status) in running.iter().zip(&all) {
            let lag = (status.view < view.0, status.last_executed < executed);
            let lag = (lag, status.last_stable < stable.0, status.transferring);
            let epoch = (machine.known.members.generation, generation, status.replaced);
            let role = (status.primary == liar.id.0, status.view > 0, status.active);
            features.push(number((0, lag, epoch, role, machine.has_restarted)));
        }
        // What the liar knows and others do not.
        let ahead = (liar.replica.stable() > stable, liar.known.members.generation > generation);
        let behind = running.iter().filter(|of| of.replica.stable() < liar.replica.stable());
        let change = self.change.map(|change| (change.kind as u8, generation));
        features.push(number((1, ahead, behind.count(), change)));
        // Who waits for the calls of mounts, and who has executed more than is decided.
        if !self.have_calls_returned() {
            let undecided =
                running.iter().filter(|of| of.replica.reached() > of.replica.executed());
            let waiting = running.iter().filter(|of| of.replica.sizes().pending > 0).count();
            let blocked = running.iter().filter(|of| of.replica.sizes().blocked > 0).count();
            let state = (waiting, blocked, undecided.count(), count(|of| of.suspects));
            features.push(number((2, leads, self.has_faults(), state)));
        }
        // On whose promises each mount relies.
        for (mount, _) in self.net.users.iter().zip(cached).filter(|(_, cached)| *cached) {
            let (session, now) =
                (mount.host.client.session().unwrap_or_default(), self.net.now().mono);
            let leases = running.iter().filter(|of| of.replica.has_lease(session, now)).count();
            let lags = mount.known.members.generation < generation;
            let promises = (leases, count(|of| of.promises.promises > 0));
            let change = self.change.filter(|_| lags).map(|change| change.kind as u8);
            let name = Principal::Client(mount.id);
            let is_cut = self.rules.iter().filter(|of| self.net.name(of.end) == name);
            features.push(number((3, promises, change, is_cut.count().min(2))));
        }
    }
}
