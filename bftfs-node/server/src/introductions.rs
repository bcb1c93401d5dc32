//! Finds out whether the key of a new data directory has voted with another one (decision 0071).
//!
//! Each directory has a random number. Replicas introduce themselves with it, and keep the first
//! one that they have heard for each key. A new replica votes once it is a quorum together with
//! those who name its own number. Two such quorums share a correct replica, so only one directory
//! of a key gets one. If too many name another number, the replica recovers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, mem};

use anyhow::{Context as _, ensure};
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_fs::FileSystem;
use bftfs_host::{Remains, ReplicaHost};
use bftfs_net::Links;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{faulty, quorum};
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Principal, ReplicaId, Seq};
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
    /// Those who have answered this run, and whether they name another directory.
    objects: BTreeMap<ReplicaId, bool>,
}

impl Introductions {
    /// Without the file, a directory is new if nothing has happened in it. Otherwise release 0.5.0
    /// has used it, and noted nobody's number.
    pub(crate) fn open(
        data: &Path,
        remains: &Remains,
        all: &[ReplicaMember],
    ) -> anyhow::Result<Self> {
        let saved = fs::read(data.join(FILE)).ok().and_then(|bytes| codec::decode(&bytes).ok());
        let is_new = remains.records.is_empty()
            && remains.checkpoint.is_none_or(|root| root.seq == Seq(0))
            && all.len() > 1;
        let mut own = Digest::ZERO;
        getrandom::fill(&mut own.0).ok().context("the system provides no random numbers")?;
        let first = all.iter().filter(|_| !is_new).map(|it| (it.key, UNSEEN)).collect();
        let mut kept = saved.clone().unwrap_or(Kept { own, is_new, first });
        kept.is_new &= !remains.records.iter().any(|it| matches!(it, Record::Recovery(_)));
        let objects = BTreeMap::new();
        let mut opened = Self { data: data.to_owned(), kept, saved, has_warned: false, objects };
        // Once its journal has a record, only the file tells that it is new.
        ensure!(opened.save() || !is_new, "cannot write in {}", data.display());
        Ok(opened)
    }

    pub(crate) fn is_new(&self) -> bool {
        self.kept.is_new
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
        all: &[ReplicaMember],
        links: &Links,
    ) {
        let (own, Some(&ReplicaMember { key, .. })) = (self.kept.own, all.get(id.0 as usize))
        else {
            return;
        };
        match *message {
            Message::Introduction { own: theirs, yours } => {
                self.note_unseen(replica, all);
                let first = Some(*self.kept.first.entry(key).or_insert(theirs));
                self.objects.extend(yours.map(|yours| (id, yours != own)));
                if yours.is_none() && self.save() {
                    let answer = Message::Introduction { own, yours: first };
                    links.send(To::One(Principal::Replica(id)), &answer);
                }
            }
            // Release 0.5.0 only tells whether anybody has voted. Where no replica may be faulty,
            // no recovery could end.
            Message::Status(ref status)
                if !links.carries(id, &Message::Introduction { own, yours: None }) =>
            {
                self.kept.first.entry(key).or_insert(UNSEEN);
                let objects = status.executed > Seq(0) && faulty(links.replicas()) > 0;
                self.objects.entry(id).or_insert(objects);
            }
            _ => return,
        }
        self.review(replica, all);
    }

    /// A later machine or disk has the place of one that may have known their numbers.
    fn note_unseen(&mut self, replica: &ReplicaHost<FileSystem>, all: &[ReplicaMember]) {
        let is_late = replica.is_new() && replica.members().generation > 0;
        if is_late || replica.is_recovering() || !replica.is_member() {
            for member in all {
                self.kept.first.entry(member.key).or_insert(UNSEEN);
            }
        }
    }

    /// Tells a new replica what the answers say, if they are enough. Due with each tick.
    pub(crate) fn review(&mut self, replica: &mut ReplicaHost<FileSystem>, all: &[ReplicaMember]) {
        self.note_unseen(replica, all);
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
