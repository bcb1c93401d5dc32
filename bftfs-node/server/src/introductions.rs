//! Finds out whether the key of a new data directory has voted with another one (decision 0071).
//!
//! Each directory has a number, derived from its secret. Replicas introduce themselves with it, and
//! keep the first one that they have heard for each key. A new replica votes once it is a quorum
//! together with those who name its own number. If too many name another one, it recovers.
//!
//! Two such quorums share f others. So only one directory of a key gets one, unless more than f
//! replicas are faulty, counting the one that has lost its disk.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, mem};

use anyhow::ensure;
use bftfs_config::cluster_file::{ClusterFile, ReplicaMember};
use bftfs_fs::FileSystem;
use bftfs_host::{Remains, ReplicaHost};
use bftfs_net::Links;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{Cluster, quorum};
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::{Message, SlotStatus, ViewChange};
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};
use bftfs_proto::{Digest, codec};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::site::replace;

const FILE: &str = "introductions";
/// Stands for a directory with which a key may have voted unseen.
const UNSEEN: Digest = Digest::ZERO;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    own: Digest,
    /// The others have not let this directory vote yet. A record of recovery overrides it.
    is_new: bool,
    first: BTreeMap<PublicKey, Digest>,
}

/// What this replica knows of its own directory and of those of the others.
#[derive(Debug)]
pub(crate) struct Introductions {
    data: PathBuf,
    kept: Kept,
    /// What the file has. Nobody is told anything else.
    saved: Option<Kept>,
    has_warned: bool,
    /// What happened while the directory had no usable file.
    missed: Votes,
    /// Those who have answered this run, and whether they name another directory.
    objects: BTreeMap<ReplicaId, bool>,
}

impl Introductions {
    /// Without the file, a directory is new if nothing has happened in it. Otherwise release 0.5.0
    /// has used it. The file of former data counts as damaged.
    pub(crate) fn open(
        data: &Path,
        secret: &[u8; 32],
        remains: &Remains,
        is_alone: bool,
    ) -> anyhow::Result<Self> {
        let own = Digest(blake3::derive_key("bftfs introduction of a data directory", secret));
        let bytes = fs::read(data.join(FILE));
        let is_absent = bytes.as_ref().is_err_and(|why| why.kind() == ErrorKind::NotFound);
        let saved = bytes.ok().and_then(|bytes| codec::decode::<Kept>(&bytes).ok());
        let saved = saved.filter(|it| it.own == own);
        let is_blank =
            remains.records.is_empty() && remains.checkpoint.is_none_or(|root| root.seq == Seq(0));
        let has_recovered = remains.records.iter().any(|it| matches!(it, Record::Recovery(_)));
        ensure!(
            saved.is_some() || is_absent || is_blank || is_alone || has_recovered,
            "{} is damaged or cannot be read. If this replica has been healthy with this data, \
             remove that file. Otherwise move the data away, and run `bftfs-node recover`",
            data.join(FILE).display()
        );
        let (is_new, first) = (is_blank && !is_alone, BTreeMap::new());
        let mut kept = saved.clone().unwrap_or(Kept { own, is_new, first });
        kept.is_new &= !has_recovered;
        let missed = if saved.is_none() { Votes::in_journal(remains) } else { Votes::default() };
        let objects = BTreeMap::new();
        Ok(Self { data: data.to_owned(), kept, saved, has_warned: false, missed, objects })
    }

    pub(crate) fn is_new(&self) -> bool {
        self.kept.is_new
    }

    /// Due once `file` has the members of the state, and before the journal gets a record: from
    /// then on, only the file tells that the directory is new.
    pub(crate) fn begin(&mut self, file: &ClusterFile) -> anyhow::Result<()> {
        let cluster = file.cluster();
        let members = (0..).map(ReplicaId).zip(&file.replicas);
        let missed = members.filter(|(id, _)| self.missed.may_include(*id, &cluster));
        self.kept.first.extend(missed.map(|(_, it)| (it.key, UNSEEN)));
        ensure!(self.save() || !self.is_new(), "cannot write in {}", self.data.display());
        Ok(())
    }

    /// Due on each new connection.
    pub(crate) fn greet(&self, to: To, links: &Links) {
        links.send(to, &Message::Introduction { own: self.kept.own, yours: None });
    }

    /// Takes an introduction, a STATUS or a VIEW-CHANGE, and answers the first.
    pub(crate) fn hear(
        &mut self,
        id: ReplicaId,
        message: &Message,
        replica: &mut ReplicaHost<FileSystem>,
        file: &ClusterFile,
        links: &Links,
    ) {
        let (own, Some(&ReplicaMember { key, .. })) =
            (self.kept.own, file.replicas.get(id.0 as usize))
        else {
            return;
        };
        if let Message::Introduction { own: theirs, yours } = *message {
            self.note_unseen(replica, file);
            let first = Some(*self.kept.first.entry(key).or_insert(theirs));
            self.objects.extend(yours.map(|yours| (id, yours != own)));
            if yours.is_none() && self.save() {
                let answer = Message::Introduction { own, yours: first };
                links.send(To::One(Principal::Replica(id)), &answer);
            }
        } else if !links.carries(id, &Message::Introduction { own, yours: None }) {
            self.kept.first.entry(key).or_insert(UNSEEN);
            if replica.is_new() && replica.is_member() {
                let me = ReplicaId(replica.status().id);
                if let Some(objects) = shows_votes(id, message, &file.cluster(), me) {
                    *self.objects.entry(id).or_default() |= objects;
                }
            }
        } else {
            return;
        }
        self.review(replica, file);
    }

    /// A later machine or disk has the place of one that may have known their numbers.
    fn note_unseen(&mut self, replica: &ReplicaHost<FileSystem>, file: &ClusterFile) {
        let is_late = replica.is_new() && replica.members().generation > 0;
        if is_late || replica.is_recovering() || !replica.is_member() {
            for member in &file.replicas {
                self.kept.first.entry(member.key).or_insert(UNSEEN);
            }
        }
    }

    /// Tells a new replica what the answers say, if they are enough. Due with each tick.
    pub(crate) fn review(&mut self, replica: &mut ReplicaHost<FileSystem>, file: &ClusterFile) {
        self.note_unseen(replica, file);
        if !replica.is_new() || !replica.is_member() {
            self.save();
            return;
        }
        let (n, objections) = (replica.replicas(), self.objects.values().filter(|it| **it).count());
        if objections > n - quorum(n) {
            warn!("this key may have voted with other data: the replica recovers before it votes");
            replica.end_novelty(true);
        } else if self.objects.len() - objections + 1 >= quorum(n) {
            self.kept.is_new = false;
            if self.save() {
                replica.end_novelty(false);
            }
        }
    }

    /// Returns whether the file has all that is known. It changes about once for each key.
    fn save(&mut self) -> bool {
        if self.saved.as_ref() != Some(&self.kept) {
            match replace(&self.data, FILE, &codec::encode(&self.kept)) {
                Ok(()) => self.saved = Some(self.kept.clone()),
                Err(_) if mem::replace(&mut self.has_warned, true) => {}
                Err(error) => warn!("cannot write {}: {error}", self.data.join(FILE).display()),
            }
        }
        self.saved.as_ref() == Some(&self.kept)
    }
}

/// What a replica of 0.5.0 shows of the votes of others.
#[derive(Debug, Default)]
struct Votes {
    /// The highest sequence number for which a quorum may have voted.
    by_quorum: u64,
    /// The batches that it has accepted. Each is a vote of the primary of its view.
    proposals: Vec<(View, Seq)>,
}

impl Votes {
    fn in_journal(remains: &Remains) -> Self {
        let mut votes = Self::default();
        let seqs = remains.records.iter().filter_map(|record| match record {
            Record::Accepted { view, seq, .. } => {
                votes.proposals.push((*view, *seq));
                None
            }
            Record::Claimed(checkpoint, _) => Some(checkpoint.seq),
            Record::Stable(_, root) => Some(root.seq),
            // A change of members was executed.
            Record::Members(..) => Some(Seq(1)),
            Record::Recovery(_) => Some(Seq(u64::MAX)),
            other => other.seq(),
        });
        let highest = seqs.chain(remains.checkpoint.map(|root| root.seq)).max();
        Self { by_quorum: highest.map_or(0, |seq| seq.0), ..votes }
    }

    fn in_view_change(change: &ViewChange) -> Self {
        let prepared = change.prepared.iter().map(|vote| vote.seq);
        let proposals = change.accepted.iter().map(|vote| (vote.view, vote.seq)).collect();
        Self { by_quorum: prepared.fold(change.stable, Seq::max).0, proposals }
    }

    /// Whether the present key of this replica may be among the voters.
    fn may_include(&self, id: ReplicaId, cluster: &Cluster) -> bool {
        let (begun, _) = arrival(id, cluster);
        let is_its = |&(view, seq): &(View, Seq)| cluster.primary(view) == id && seq > begun;
        self.by_quorum > begun.0 || self.proposals.iter().any(is_its)
    }
}

/// The present key of this replica has voted at most after this checkpoint, and from this view on.
fn arrival(id: ReplicaId, cluster: &Cluster) -> (Seq, View) {
    let change = cluster.members.last_change();
    let has_come = change.is_some_and(|it| it.replica == id && it.key != it.former.key);
    if has_come { (cluster.begun(), cluster.first_view()) } else { (Seq(0), View(0)) }
}

/// Whether a peer that runs 0.5.0 shows that anybody has voted since the key of `me` became a
/// member. `None` if this message does not tell.
fn shows_votes(from: ReplicaId, said: &Message, cluster: &Cluster, me: ReplicaId) -> Option<bool> {
    if let Message::Status(status) = said {
        let (begun, first) = arrival(me, cluster);
        // A batch that a peer has accepted from this key is its vote, too.
        let is_own = cluster.primary(status.view) == me;
        let earlier = usize::try_from(begun.0.saturating_sub(status.executed.0));
        let slots = earlier.ok().and_then(|it| status.slots.get(it..)).unwrap_or_default();
        let least = if is_own { SlotStatus::Accepted } else { SlotStatus::Prepared };
        let shows = status.executed > begun
            || status.recovery_bounds.is_some()
            || slots.iter().any(|slot| *slot >= least);
        // It shows no votes of earlier views. Until the next begins, its VIEW-CHANGE does.
        let may_hide = status.view > first && !slots.is_empty();
        (shows || !may_hide || status.active).then_some(shows || may_hide)
    } else if let Message::ViewChange(change) = said
        && change.replica == from
    {
        Some(Votes::in_view_change(change).may_include(me, cluster))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::auth::Signature;
    use bftfs_proto::members::{Change, Former};
    use bftfs_proto::message::{Status, Vote};

    use super::*;

    const PEER: ReplicaId = ReplicaId(1);
    const ME: ReplicaId = ReplicaId(2);

    fn cluster(has_come: bool) -> Cluster {
        let keys = (0..4).map(|id| PublicKey([id; 32])).collect();
        let mut cluster = Cluster::new(Digest::ZERO, keys, BTreeMap::new());
        if has_come {
            let former = Former { key: Some(PublicKey([2; 32])), until: Seq(5) };
            let (key, address) = (Some(PublicKey([9; 32])), ([127, 0, 0, 1], 1).into());
            cluster.members.change(&Change { replica: ME, key, address, former });
        }
        cluster
    }

    #[test]
    fn a_status_of_0_5_0_agrees_only_if_it_shows_no_vote_since_the_key_came() {
        use SlotStatus::{Accepted, Empty, Prepared};
        for cluster in [false, true].map(cluster) {
            let objects = |executed, (views, active), slots: &[SlotStatus]| {
                let status = Status {
                    view: View(cluster.first_view().0 + views),
                    active,
                    suspects: false,
                    recovery_bounds: None,
                    stable: cluster.begun(),
                    executed: Seq(cluster.begun().0 + executed),
                    slots: slots.to_vec(),
                };
                shows_votes(PEER, &Message::Status(status), &cluster, ME)
            };
            assert_eq!(objects(0, (0, true), &[Accepted]), Some(false));
            assert_eq!(objects(0, (1, false), &[]), Some(false));
            assert_eq!(objects(1, (0, true), &[]), Some(true));
            // After a restart, it has executed nothing until a quorum is back.
            assert_eq!(objects(0, (0, true), &[Prepared]), Some(true));
            assert_eq!(objects(0, (1, false), &[Empty]), None);
            assert_eq!(objects(0, (1, true), &[Empty]), Some(true));
            assert_eq!(objects(0, (2, false), &[Accepted]), Some(true), "its own proposal");
        }
    }

    #[test]
    fn the_journal_of_0_5_0_counts_against_a_key_only_since_it_came() {
        let cluster = cluster(true);
        let voters = |seq| {
            let prepared = Record::Prepared { view: View(0), seq, digest: Digest::ZERO };
            let votes =
                Votes::in_journal(&Remains { records: vec![prepared], ..Remains::default() });
            [PEER, ME].map(|id| votes.may_include(id, &cluster))
        };
        assert_eq!(voters(cluster.begun()), [true, false]);
        assert_eq!(voters(cluster.begun().next()), [true, true]);
    }

    #[test]
    fn a_view_change_of_0_5_0_shows_the_votes_of_earlier_views() {
        let objects = |from, prepared: &[u64], accepted: &[u64]| {
            let vote = |view: &u64| Vote { view: View(*view), seq: Seq(1), digest: Digest::ZERO };
            let change = ViewChange {
                replica: PEER,
                view: View(3),
                stable: Seq(0),
                certificate: Vec::new(),
                prepared: prepared.iter().map(vote).collect(),
                accepted: accepted.iter().map(vote).collect(),
                chosen: Vec::new(),
                signature: Signature::NONE,
            };
            shows_votes(from, &Message::ViewChange(change), &cluster(false), ME)
        };
        assert_eq!(objects(PEER, &[], &[0]), Some(false), "a founding has lacked its quorum");
        assert_eq!(objects(PEER, &[0], &[0]), Some(true));
        assert_eq!(objects(PEER, &[], &[2]), Some(true), "its own proposal");
        assert_eq!(objects(ReplicaId(0), &[], &[]), None, "it was passed on");
    }
}
