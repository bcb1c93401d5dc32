//! Replicas that changed while the cluster ran: the others follow them and write their cluster file
//! anew, so that they find the others again after a restart.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::members::{Changed, Former, Members, place};
use bftfs_proto::types::{ReplicaId, Seq};
use tracing::{info, warn};

use super::check::Checker;
use super::{ClusterFile, FormerSchema, Problem, RemovedSchema, ReplicaMember, Schema, hex};
use crate::nofollow;

/// More changes than any cluster has.
const GENERATION_MAX: u64 = 1 << 32;

impl ClusterFile {
    /// Takes over later members. Returns the replicas that came or went, or whose key or address
    /// differs then.
    pub fn follow(&mut self, members: &Members) -> Vec<ReplicaId> {
        if members.generation <= self.members.generation {
            return Vec::new();
        }
        let member = |changed: &Changed| {
            changed.key.map(|key| ReplicaMember { address: changed.address, key })
        };
        // A replica may wait to join under an id that was removed before.
        let is_new = |(id, changed): &(&ReplicaId, &Changed)| {
            changed.key.is_some() || self.members.replicas.get(id) != Some(changed)
        };
        let news = members.replicas.iter().filter(is_new);
        let mut different: BTreeMap<_, _> =
            news.map(|(id, changed)| (*id, member(changed))).collect();
        let next = u32::try_from(self.count()).map(ReplicaId);
        let came = next.is_ok_and(|next| different.get(&next).is_some_and(Option::is_some));
        self.joins &= !came;
        // A new key may wait for approvals while other replicas change.
        self.replaces
            .retain(|id, old| members.replicas.get(id).is_none_or(|now| now.key == Some(*old)));
        different.retain(|id, new| {
            !self.replaces.contains_key(id) && self.replicas.get(id.0 as usize) != new.as_ref()
        });
        for (id, new) in &different {
            place(&mut self.replicas, *id, *new);
            self.joins &= new.is_some();
        }
        self.members = members.clone();
        different.into_keys().collect()
    }

    /// Writes the file at `path` anew if it does not know these members. Readers see either the old
    /// or the new text. Without this file being written, a member may not find the others after
    /// its next start, so a failure is logged.
    pub fn update(path: &Path, members: &Members) {
        Self::update_if(path, |_| true, members);
    }

    /// The same, unless the file is no longer that of the cluster `id`: a restore has replaced it.
    pub fn update_of(id: Digest, path: &Path, members: &Members) {
        Self::update_if(path, |file| file.id == id, members);
    }

    fn update_if(path: &Path, is_meant: impl Fn(&Self) -> bool, members: &Members) {
        match update(path, is_meant, members) {
            Ok(false) => {}
            Ok(true) => info!("{} names the changed replicas now", path.display()),
            Err(error) => warn!(
                "cannot write the changed replicas to {}: {error}. Make it and its directory \
                 writable, or replace it before the next start. A replica takes that of another \
                 one; for a client, an administrator runs `bftfs-node admin set NAME --out FILE`",
                path.display()
            ),
        }
    }
}

fn update(
    path: &Path,
    is_meant: impl Fn(&ClusterFile) -> bool,
    members: &Members,
) -> io::Result<bool> {
    // The threads of a process share the name of the new file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _alone = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    // Clients may have been added to the file meanwhile.
    let mut file = ClusterFile::load(path).map_err(io::Error::other)?;
    if !is_meant(&file) || members.generation <= file.members.generation {
        return Ok(false);
    }
    file.follow(members);
    // A link is followed, so that it stays one.
    let (path, former) = nofollow::resolve(path)?;
    let mode = former.mode();
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}", std::process::id()));
    let new = path.with_file_name(name);
    let written = nofollow::create(&new, mode).and_then(|mut new| {
        // Root's mount and a replica may share the file. Only root can give it away, and others
        // only to their own groups.
        let _kept = fchown(&new, Some(former.uid()), Some(former.gid()))
            .or_else(|_| fchown(&new, None, Some(former.gid())));
        // The umask of a service would keep others from reading it.
        new.set_permissions(fs::Permissions::from_mode(mode))?;
        new.write_all(file.to_toml_with(&file.hosts()).as_bytes())?;
        new.sync_all()
    });
    let replaced = written.and_then(|()| fs::rename(&new, &path));
    if replaced.is_err() {
        // It may not exist.
        let _ = fs::remove_file(&new);
    }
    replaced?;
    File::open(path.parent().unwrap_or(&path))?.sync_all()?;
    Ok(true)
}

pub(super) fn former_schema(members: &Members, id: ReplicaId) -> Vec<FormerSchema> {
    let former = members.replicas.get(&id).into_iter().flat_map(|changed| &changed.former);
    let key = |former: &Former| former.key.as_ref().map(hex);
    former.map(|former| FormerSchema { key: key(former), until: former.until.0 }).collect()
}

pub(super) fn removed_schema(members: &Members) -> Vec<RemovedSchema> {
    let removed = members.replicas.iter().filter(|(_, changed)| changed.key.is_none());
    let schema = |(id, changed): (&ReplicaId, &Changed)| RemovedSchema {
        id: id.0,
        address: changed.address.to_string(),
        former: former_schema(members, *id),
    };
    removed.map(schema).collect()
}

/// Reads the keys that the others have for new machines.
pub(super) fn replaced(checker: &mut Checker, schema: &Schema) -> BTreeMap<ReplicaId, PublicKey> {
    let replaced = schema.replica.iter().map(|entry| (entry.id, &entry.replaces));
    let mut key = |(id, text): (u32, &Option<String>)| {
        let key = checker.key(&format!("the former replica {id}"), text.as_ref()?)?;
        Some((ReplicaId(id), key))
    };
    replaced.filter_map(&mut key).collect()
}

/// Reads the former keys of all replicas.
pub(super) fn read(checker: &mut Checker, schema: &Schema) -> Members {
    let history = schema.history.as_ref().map(|text| checker.hex("history", "the members", text));
    let history = Digest(history.flatten().unwrap_or_default());
    let mut members = Members { generation: schema.generation, history, ..Members::default() };
    let present = schema.replica.iter().filter(|entry| !entry.former.is_empty());
    let present = present.map(|e| {
        let agreed = e.replaces.as_ref().unwrap_or(&e.key);
        (e.id, Some(agreed), &e.address, &e.former)
    });
    let removed = schema.removed.iter().map(|e| (e.id, None, &e.address, &e.former));
    for (id, key, address, former) in present.chain(removed) {
        let of = format!("replica {id}");
        let mut read = |former: &FormerSchema| {
            let key = former.key.as_ref().map(|text| checker.hex("key", &of, text));
            let key = key.map_or(Some(None), |key| key.map(|key| Some(PublicKey(key))));
            Some(Former { key: key?, until: Seq(former.until) })
        };
        let former: Option<Vec<Former>> = former.iter().map(&mut read).collect();
        // What is wrong with these is reported with the replica.
        let key = key.map_or(Some(None), |text| super::parse_hex(text).map(PublicKey).map(Some));
        if let (Some(former), Some(key), Ok(address)) = (former, key, address.parse()) {
            members.replicas.insert(ReplicaId(id), Changed { key, address, former });
        }
    }
    let changes = members.replicas.values().map(|changed| changed.former.len() as u64).sum::<u64>();
    let fits = members.check().is_ok() && (changes..GENERATION_MAX).contains(&members.generation);
    let n = schema.replica.iter().filter(|entry| !entry.joins).count();
    let fits = fits && schema.history.is_some() == (members.generation > 0);
    let fits = fits && members.count(members.founders(n)) == n;
    checker.require(fits, || Problem::Generation);
    members
}
