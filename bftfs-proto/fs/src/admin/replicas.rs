//! Replicas that an administrator added, removed, or gave another key or address: the members of
//! the cluster, as far as they differ from those with which it was made.
//!
//! One replica is changed at a time. The next one may follow when it votes again, so that there is
//! always a quorum of others.

use core::net::SocketAddr;

use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, REPLICAS_MAX, WINDOW_SEQS};
use bftfs_proto::members::{Change, Changed, FORMER_KEYS_MAX, Former, Members};
use bftfs_proto::types::{ReplicaId, Seq};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::admin::registry;
use crate::attributes::Time;
use crate::errno::Errno;
use crate::layout::{self, REPLICAS_KEY};
use crate::level::{Feature, has};
use crate::operation::{Operation, Outcome, Response};
use crate::state::{Reader, Writer};

/// The fewest replicas that tolerate a faulty one. A cluster does not become smaller.
const REPLICAS_MIN: usize = 4;
/// A change is in effect after at most this many batches.
const EFFECT_SEQS: u64 = WINDOW_SEQS + CHECKPOINT_INTERVAL_SEQS;

/// The replicas that were changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replicas {
    pub(crate) members: Members,
    /// The one that was changed last, until it votes again.
    pub(crate) awaited: Option<ReplicaId>,
    /// When this record changed last.
    since: Time,
}

fn load(tree: &Tree) -> Replicas {
    layout::load(tree, REPLICAS_KEY).unwrap_or_default()
}

/// The last batch before a change in this batch takes effect, as in `Cluster::in_effect`.
fn end(change: Seq) -> Seq {
    Seq((change.0 + WINDOW_SEQS).next_multiple_of(CHECKPOINT_INTERVAL_SEQS))
}

/// The members, if they changed after this generation.
pub(crate) fn members(tree: &Tree, known: u64) -> Option<Members> {
    let members = load(tree).members;
    (members.generation > known).then_some(members)
}

/// The number of replicas after all changes, including one that is not in effect yet.
pub(crate) fn count(tree: &Tree, founders: usize) -> usize {
    load(tree).members.count(founders)
}

/// The number of replicas that may vote at `seq` or later, including one whose removal is not
/// in effect yet; and the one that was changed and does not vote yet.
pub(crate) fn places(tree: &Tree, founders: usize, seq: Seq) -> (usize, Option<ReplicaId>) {
    let Replicas { members, awaited, .. } = load(tree);
    let leaves = |changed: &Changed| changed.key.is_none() && seq <= end(changed.since());
    (members.count(founders) + usize::from(members.replicas.values().any(leaves)), awaited)
}

/// Whether all changes are in effect in batch `seq`, and all replicas have voted since.
pub(crate) fn is_settled(tree: &Tree, seq: Seq) -> bool {
    let Replicas { members, awaited, .. } = load(tree);
    awaited.is_none() && (members.generation == 0 || seq > end(members.since()))
}

/// The report that a replica owes the others when it votes again after it was changed. It knows the
/// members of this generation: a change is not in effect at once.
#[must_use]
pub fn voting_report(tree: &Tree, replica: ReplicaId, known: u64) -> Option<Operation> {
    let Replicas { members, awaited, .. } = load(tree);
    let owes = awaited == Some(replica) && members.generation == known;
    owes.then_some(Operation::ReportVoting)
}

/// From level 2 on, compares a change with the keys of the founders, which the state does not have.
/// - ESTALE if it changes a founder for the first time and names another key than the founder has.
///   The proof of such a change would fail.
/// - EEXIST if it gives a replica the key of another founder. One key cannot vote for two.
pub(crate) fn check_founders(
    tree: &Tree,
    operation: &Operation,
    founders: &[PublicKey],
) -> Result<(), Errno> {
    let &Operation::SetReplica { replica, key, former, .. } = operation else { return Ok(()) };
    if !has(tree, Feature::FounderKeys) {
        return Ok(());
    }
    let place = replica.0 as usize;
    if founders.get(place).zip(former).is_some_and(|(first, former)| *first != former)
        && !load(tree).members.replicas.contains_key(&replica)
    {
        return Err(Errno::ESTALE);
    }
    let owner = founders.iter().position(|first| Some(*first) == key);
    if owner.is_some_and(|owner| owner != place) { Err(Errno::EEXIST) } else { Ok(()) }
}

impl Reader<'_> {
    /// Lists the replicas that were changed. For administrators.
    pub(crate) fn list_replicas(&self) -> Outcome {
        let Replicas { members, awaited, since } = load(self.tree);
        self.tree.note_version(since.to_wall().0);
        Ok(Response::Replicas { members, awaited })
    }

    /// EEXIST if another member has this key or address, or a replica had the key before.
    fn check_unused(
        &self,
        members: &Members,
        id: ReplicaId,
        key: PublicKey,
        address: SocketAddr,
    ) -> Result<(), Errno> {
        let mut all = members.replicas.iter();
        let taken = all.any(|(other, changed)| {
            let is_present = changed.key == Some(key);
            let was_used = changed.former.iter().any(|former| former.key == Some(key));
            let lives_there = changed.key.is_some() && changed.address == address;
            if *other == id {
                was_used && !is_present
            } else {
                was_used || is_present || lives_there
            }
        });
        let of_client = registry::clients(self.tree).any(|(_, client)| client.key == Some(key));
        if taken || of_client { Err(Errno::EEXIST) } else { Ok(()) }
    }
}

impl Writer<'_> {
    /// The number of replicas: see [`count`].
    pub(crate) fn replicas(&self) -> usize {
        count(self.tree, self.founders)
    }

    /// The replica that reports on its disk or on a holder. From level 2 on, ESTALE until a change
    /// of that replica is in effect: the report of a machine that leaves would count beside those
    /// of the f that may lie in the next epoch.
    pub(crate) fn reporter(&self) -> Result<ReplicaId, Errno> {
        let replica = self.client.as_replica().ok_or(Errno::EPERM)?;
        let is_changing = has(self.tree, Feature::FormerReplicas) && {
            let changed = load(self.tree).members.replicas.remove(&replica);
            changed.is_some_and(|changed| self.seq <= end(changed.since()))
        };
        if is_changing { Err(Errno::ESTALE) } else { Ok(replica) }
    }

    /// Adds a replica, removes the last one, or gives one a key and an address. Refused with
    /// - EINVAL if there is no such replica, or its key or address cannot be used;
    /// - ERANGE if there would be too many replicas, or too few to tolerate a faulty one;
    /// - EOPNOTSUPP if there is only one;
    /// - ESTALE if it has another key than `former`;
    /// - EAGAIN if the last change is not in effect, another replica that was changed does not vote
    ///   yet, or this one was changed too often of late;
    /// - EEXIST if the key or the address is another member's, or the key was a replica's before.
    ///
    /// Several administrators may have to ask for it.
    pub(crate) fn set_replica(
        &mut self,
        id: ReplicaId,
        key: Option<PublicKey>,
        address: SocketAddr,
        former: Option<PublicKey>,
    ) -> Outcome {
        let Replicas { mut members, awaited, .. } = load(self.tree);
        let (n, place) = (members.count(self.founders), id.0 as usize);
        let dialable = address.port() != 0 && !address.ip().is_unspecified();
        let sound = [key, former].iter().flatten().all(PublicKey::is_sound) && dialable;
        let exists = match (former, key) {
            (Some(_), Some(_)) => place < n,
            (None, Some(_)) => place == n,
            (Some(_), None) => place + 1 == n,
            (None, None) => false,
        };
        if !exists || !sound {
            return Err(Errno::EINVAL);
        }
        if n == 1 {
            return Err(Errno::EOPNOTSUPP);
        }
        if key.is_none() && n <= REPLICAS_MIN || former.is_none() && n >= REPLICAS_MAX {
            return Err(Errno::ERANGE);
        }
        let known = members.replicas.get(&id);
        if known.is_some_and(|known| (known.key, known.address) == (key, address)) {
            return Ok(Response::Done);
        }
        if known.is_some_and(|known| known.key != former) {
            return Err(Errno::ESTALE);
        }
        let waits = members.generation > 0 && self.seq.0 <= members.since().0 + EFFECT_SEQS;
        if waits || awaited.is_some_and(|awaited| awaited != id) {
            return Err(Errno::EAGAIN);
        }
        if let Some(key) = key {
            self.reader().check_unused(&members, id, key, address)?;
        }
        let former_keys = known.map_or(&[][..], |known| &known.former);
        // The second one is forgotten then. Certificates may still bear it.
        if former_keys.len() == FORMER_KEYS_MAX
            && self.seq.0 < former_keys[1].until.0 + 2 * EFFECT_SEQS
        {
            return Err(Errno::EAGAIN);
        }
        if let Some(answer) =
            self.ask(&Operation::SetReplica { replica: id, key, address, former })?
        {
            return Ok(answer);
        }
        let former = Former { key: former, until: self.seq };
        members.change(&Change { replica: id, key, address, former });
        let replicas = Replicas { members, awaited: key.map(|_| id), since: self.now };
        layout::store(self.tree, REPLICAS_KEY, &replicas);
        if has(self.tree, Feature::FormerReplicas) {
            self.forget_disk_of(id);
            self.forget_reclaims_of(id);
        }
        Ok(Response::Done)
    }
}

/// The replica that asks votes again. Until the change is in effect, the machine that it replaces
/// can say so, too; from level 2 on that does not count.
pub(crate) fn report_voting(fs: &mut Writer<'_>) -> Outcome {
    let replica = fs.client.as_replica().ok_or(Errno::EPERM)?;
    let mut replicas = load(fs.tree);
    let is_early = has(fs.tree, Feature::FormerReplicas) && fs.seq <= end(replicas.members.since());
    if replicas.awaited == Some(replica) && !is_early {
        (replicas.awaited, replicas.since) = (None, fs.now);
        layout::store(fs.tree, REPLICAS_KEY, &replicas);
    }
    Ok(Response::Done)
}
