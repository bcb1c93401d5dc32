//! The level rises when all replicas have reported it. Administrators raise it without the last f,
//! which may never report.
//!
//! Replicas of level 1 do not know [`Operation::RaiseLevel`]. Until it takes effect they must stay
//! in step, so the others refuse it as they do, and it cannot leave a request for approval behind.
//! An administrator approves it with a request that level 1 does know: [`crate::level_approval`].

use alloc::vec::Vec;

use bftfs_proto::config::faulty;
use bftfs_proto::types::{ClientId, ReplicaId, Seq};
use bftfs_state::Tree;

use crate::admin::approvals::{self, approved_level};
use crate::admin::replicas::{self, is_settled};
use crate::admin::succession;
use crate::errno::Errno;
use crate::level::{Feature, Levels, agreed_level};
use crate::operation::{AdminRequest, Operation, Outcome, Response};
use crate::state::{Circumstances, Writer};

/// The members that are not known to run a program of this level, for an operation in batch `seq`.
/// While a change of the members is under way, that includes the machine that comes or goes.
#[must_use]
pub fn replicas_below(tree: &Tree, founders: usize, seq: Seq, level: u32) -> Vec<ReplicaId> {
    let levels = Levels::peek(tree);
    let (places, awaited) = replicas::places(tree, founders, seq);
    let ids = (0_u32..).take(places).map(ReplicaId);
    // A report for the awaited replica may be that of the machine which it replaces.
    ids.filter(|id| levels.of(*id) < level || awaited == Some(*id)).collect()
}

/// The other administrators who ask for this level, if they are enough and all but f replicas have
/// reported it.
pub(crate) fn due(tree: &Tree, circumstances: &Circumstances, level: u32) -> Option<Vec<ClientId>> {
    let &Circumstances { client, now, seq, founders, .. } = circumstances;
    let approves = |request: &AdminRequest| approved_level(request) == Some(level);
    let is_reported = level > agreed_level(tree)
        && replicas_below(tree, founders, seq, level).len()
            <= faulty(replicas::count(tree, founders));
    is_reported.then(|| approvals::approvers(tree, client, now, approves))?
}

/// The report with which a replica has the levels counted again, if those of all `replicas` are
/// above the agreed one in batch `seq`. That follows a change of the members: the last old program
/// was removed, or the level had to wait for a new machine.
pub(crate) fn recount(tree: &Tree, replicas: usize, seq: Seq, level: u32) -> Option<Operation> {
    let levels = Levels::peek(tree);
    let is_due = levels.lowest(replicas) > levels.agreed && is_settled(tree, seq);
    is_due.then_some(Operation::ReportLevel { level })
}

impl Writer<'_> {
    /// Records the level of the replica that asks. When all have reported a higher one than the
    /// agreed level, that rises. From level 2 on it waits during a change of the members: a report
    /// may be that of a former machine until the new one votes, which reports its level first.
    pub(crate) fn report_level(&mut self, level: u32) -> Outcome {
        let ReplicaId(replica) = self.client.as_replica().ok_or(Errno::EPERM)?;
        let mut levels = Levels::load(self.tree);
        levels.reported.insert(replica, level);
        let lowest = levels.lowest(self.replicas());
        if lowest > levels.agreed
            && (!Feature::SettledRise.holds_at(levels.agreed) || is_settled(self.tree, self.seq))
        {
            levels.raise(self.tree, lowest, self.now);
        }
        levels.store(self.tree);
        succession::date(self.tree, self.now);
        Ok(Response::Done)
    }

    /// Raises the agreed level, unless it is reached. EAGAIN if that is not due.
    pub(crate) fn raise_level(&mut self, level: u32) -> Outcome {
        let &mut Self { client, session, now, seq, founders, .. } = self;
        let mut levels = Levels::load(self.tree);
        if level > levels.agreed {
            let circumstances = Circumstances { client, session, now, seq, founders };
            let others = due(self.tree, &circumstances, level).ok_or(Errno::EAGAIN)?;
            self.log_change(&Operation::RaiseLevel { level }, others);
            levels.raise(self.tree, level, now);
            levels.store(self.tree);
        }
        let agreed = levels.agreed;
        self.end_requests(|request| approved_level(request).is_some_and(|level| level <= agreed));
        Ok(Response::Level { agreed, below: replicas_below(self.tree, founders, seq, agreed) })
    }
}
