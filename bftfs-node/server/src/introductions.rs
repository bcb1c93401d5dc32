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
use bftfs_proto::message::{Message, SlotStatus, Status};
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
    /// The directory has been in use without a usable file.
    has_missed: bool,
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
        let (has_missed, objects) = (saved.is_none() && !is_blank, BTreeMap::new());
        Ok(Self { data: data.to_owned(), kept, saved, has_warned: false, has_missed, objects })
    }

    pub(crate) fn is_new(&self) -> bool {
        self.kept.is_new
    }

    /// Due once `file` has the members of the state, and before the journal gets a record: from
    /// then on, only the file tells that the directory is new.
    pub(crate) fn begin(&mut self, file: &ClusterFile) -> anyhow::Result<()> {
        let missed = file.replicas.iter().filter(|_| self.has_missed);
        self.kept.first.extend(missed.map(|it| (it.key, UNSEEN)));
        ensure!(self.save() || !self.is_new(), "cannot write in {}", self.data.display());
        Ok(())
    }

    /// Due on each new connection.
    pub(crate) fn greet(&self, to: To, links: &Links) {
        links.send(to, &Message::Introduction { own: self.kept.own, yours: None });
    }

    /// Takes an introduction or a STATUS, and answers the former.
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
        } else if let Message::Status(status) = message
            && !links.carries(id, &Message::Introduction { own, yours: None })
        {
            self.kept.first.entry(key).or_insert(UNSEEN);
            if replica.is_new() && replica.is_member() {
                self.hear_of_votes(id, status, &file.cluster(), ReplicaId(replica.status().id));
            }
        } else {
            return;
        }
        self.review(replica, file);
    }

    /// Release 0.5.0 only shows whether anybody has voted since this key became a member.
    fn hear_of_votes(&mut self, id: ReplicaId, status: &Status, cluster: &Cluster, me: ReplicaId) {
        let change = cluster.members.last_change();
        let has_come = change.is_some_and(|it| it.replica == me && it.key != it.former.key);
        let (begun, view) =
            if has_come { (cluster.begun(), cluster.first_view()) } else { (Seq(0), View(0)) };
        let earlier = usize::try_from(begun.0.saturating_sub(status.executed.0));
        let slots = earlier.ok().and_then(|it| status.slots.get(it..)).unwrap_or_default();
        let shows_votes = status.executed > begun
            || status.recovery_bounds.is_some()
            || slots.iter().any(|slot| *slot >= SlotStatus::Prepared);
        // It shows no votes of earlier views. But a founding may have changed its view in vain.
        let may_hide = status.view > view && !slots.is_empty();
        // With fewer than four replicas, no recovery could end.
        if shows_votes && !(has_come && cluster.f() == 0) {
            self.objects.insert(id, true);
        } else if !may_hide || self.objects.values().any(|objects| !objects) {
            self.objects.entry(id).or_insert(false);
        }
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

#[cfg(test)]
mod tests {
    use bftfs_proto::members::{Change, Former};

    use super::*;

    /// What replica 2 of four makes of a STATUS of release 0.5.0.
    fn objects(has_come: bool, executed: u64, views: u64, slots: &[SlotStatus]) -> Option<bool> {
        let keys = (0..4).map(|id| PublicKey([id; 32])).collect();
        let (mut cluster, me) = (Cluster::new(Digest::ZERO, keys, BTreeMap::new()), ReplicaId(2));
        if has_come {
            let former = Former { key: Some(PublicKey([2; 32])), until: Seq(5) };
            let (key, address) = (Some(PublicKey([9; 32])), ([127, 0, 0, 1], 1).into());
            cluster.members.change(&Change { replica: me, key, address, former });
        }
        let status = Status {
            view: View(cluster.first_view().0 + views),
            active: false,
            suspects: false,
            recovery_bounds: None,
            stable: cluster.begun(),
            executed: Seq(cluster.begun().0 + executed),
            slots: slots.to_vec(),
        };
        let dir = tempfile::tempdir().unwrap();
        let mut asking =
            Introductions::open(dir.path(), &[0; 32], &Remains::default(), false).unwrap();
        asking.hear_of_votes(ReplicaId(0), &status, &cluster, me);
        asking.objects.get(&ReplicaId(0)).copied()
    }

    #[test]
    fn a_peer_of_0_5_0_agrees_only_if_it_shows_no_vote_since_the_key_came() {
        for has_come in [false, true] {
            assert_eq!(objects(has_come, 0, 0, &[SlotStatus::Accepted]), Some(false));
            assert_eq!(objects(has_come, 0, 1, &[]), Some(false));
            assert_eq!(objects(has_come, 1, 0, &[]), Some(true));
            // After a restart, it has executed nothing until a quorum is back.
            assert_eq!(objects(has_come, 0, 0, &[SlotStatus::Prepared]), Some(true));
            assert_eq!(objects(has_come, 0, 1, &[SlotStatus::Empty]), None);
        }
    }
}
