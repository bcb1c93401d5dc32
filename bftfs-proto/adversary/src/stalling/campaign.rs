//! How a backup ends the views of correct primaries.

use std::collections::BTreeMap;

use bftfs_proto::message::{Data, Message, Status};
use bftfs_proto::types::{Mono, Principal, ReplicaId, Seq, View};

use crate::environment::Environment;

use super::{MILLI, OwnRequests, SECOND};

/// The views that a replica grants to one that recovers.
const GRANTED_VIEWS: u64 = 3;
/// After this time it grants as many again.
const GRANTED_NANOS: u64 = 605 * SECOND;
/// A view that outlasts a claim by so long will not be granted.
const CLAIM_NANOS: u64 = 3 * SECOND;
/// A helper acts on a claim within this time.
const TURN_NANOS: u64 = 200 * MILLI;
/// The requests that the primary gets when a flood begins.
const FLOOD_REQUESTS: usize = 512;
/// For so long, only the backups get further ones.
const FLOOD_NANOS: u64 = 12 * SECOND;
/// The pause between two of those.
const FLOOD_STEP_NANOS: u64 = 100 * MILLI;

/// What the other replicas have been told.
#[derive(Debug, Default)]
pub(super) struct Campaign {
    /// When each replica was last asked for new views, and up to which.
    grants: BTreeMap<ReplicaId, (Mono, View)>,
    /// Those that are being asked.
    helpers: Vec<ReplicaId>,
    /// The view that they are to end, and since when.
    claimed: Option<(View, Mono)>,
    /// The last view that was flooded, and since when.
    flooded: Option<(View, Mono)>,
    next_request_at: Mono,
}

impl Campaign {
    /// The bounds of its recovery, as a STATUS to this receiver has them.
    pub(super) fn claim(&self, to: Principal) -> Option<(Seq, View)> {
        let helper = self.helpers.iter().find(|id| Principal::Replica(**id) == to)?;
        Some((Seq(0), self.grants.get(helper)?.1))
    }

    /// A helper would skip the view of a replica that recovers. So before its own view, this one
    /// claims and suspects in turns.
    pub(super) fn may_suspect(&self, env: &Environment) -> bool {
        self.helpers.is_empty() || !env.is_primary(env.view.next())
    }

    fn recent_grant(&self, env: &Environment, id: ReplicaId) -> Option<(Mono, View)> {
        self.grants.get(&id).copied().filter(|(at, _)| env.now.mono < at.after(GRANTED_NANOS))
    }

    fn views_left(&self, env: &Environment, id: ReplicaId) -> u64 {
        let left = |(_, last): (Mono, View)| last.0.saturating_sub(env.view.0);
        self.recent_grant(env, id).map_or(GRANTED_VIEWS, left)
    }

    /// Whether enough views are left to pass every replica once more.
    pub(super) fn can_circle(&self, env: &Environment) -> bool {
        let left: u64 = env.peers().map(|id| self.views_left(env, id)).sum();
        left >= (env.cluster.n() * env.cluster.f().max(1)) as u64
    }

    /// Tells f replicas at a time that it has lost its disk, and adds its own suspicion to theirs.
    /// Returns whether any replica may still grant a view.
    pub(super) fn claim_to_recover(&mut self, env: &mut Environment) -> bool {
        let (view, now) = (env.view, env.now.mono);
        let mut helpers: Vec<_> = env.peers().filter(|id| self.views_left(env, *id) > 0).collect();
        if helpers.is_empty() {
            self.pause(env);
            return false;
        }
        helpers.sort_by_key(|id| self.views_left(env, *id));
        helpers.truncate(env.cluster.f());
        self.claimed = self.claimed.filter(|(of, _)| *of == view).or(Some((view, now)));
        let is_refused = self.claimed.take_if(|(_, at)| at.after(CLAIM_NANOS) < now).is_some();
        for id in &helpers {
            let new = (now, View(view.0 + GRANTED_VIEWS));
            let (at, last) = self.recent_grant(env, *id).unwrap_or(new);
            self.grants.insert(*id, (at, if is_refused { view } else { last }));
        }
        let turn = self.claimed.map_or(0, |(_, since)| (now.0 - since.0) / TURN_NANOS);
        let withdraws = env.is_primary(view.next()) && turn % 2 == 1;
        self.helpers = if withdraws { Vec::new() } else { helpers };
        self.send_status(env, self.may_suspect(env));
        true
    }

    /// Withdraws the claim, before a helper suspects the next primary too.
    pub(super) fn pause(&mut self, env: &mut Environment) {
        self.claimed = None;
        if !self.helpers.is_empty() {
            self.helpers.clear();
            self.send_status(env, false);
        }
    }

    fn send_status(&self, env: &mut Environment, suspects: bool) {
        for to in env.peers() {
            let status = Status {
                view: env.view,
                active: true,
                suspects,
                recovery_bounds: self.claim(Principal::Replica(to)),
                stable: env.stable,
                executed: env.executed,
                slots: Vec::new(),
            };
            env.enqueue(to, Message::Status(status));
        }
    }

    /// Once in each view, fills its quota at the primary and has the backups wait for other
    /// requests.
    pub(super) fn flood(&mut self, env: &mut Environment, own: &mut OwnRequests) {
        let (now, primary) = (env.now.mono, env.cluster.primary(env.view));
        let Some((_, since)) = self.flooded.filter(|(view, _)| *view == env.view) else {
            self.flooded = Some((env.view, now));
            for _ in 0..FLOOD_REQUESTS {
                env.enqueue(primary, Message::Data(Data::Request(own.next(env))));
            }
            return;
        };
        if (self.next_request_at..since.after(FLOOD_NANOS)).contains(&now) {
            self.next_request_at = now.after(FLOOD_STEP_NANOS);
            let shown = Message::Data(Data::Request(own.next(env)));
            env.peers().filter(|id| *id != primary).for_each(|id| env.enqueue(id, shown.clone()));
        }
    }
}
