//! `-o uidmap` and `-o gidmap`: the ids of this machine are other ids in the cluster.
//!
//! Credentials, caches and delegations have only the cluster's ids. A requester and all that the
//! kernel is told have only local ones.

use bftfs_fs::{Attributes, FileType, SetAttributes};

/// What an id outside the map is shown as (`overflowuid` in proc(5)).
const NOBODY: u32 = 65534;
/// The id in the cluster of a caller outside the map, who can only use files that others have
/// opened. No range includes it.
const STRANGER: u32 = u32::MAX - 1;
const S_ISUID: u16 = 0o4000;
const S_ISGID: u16 = 0o2000;
/// The tags of the entries of an ACL that have an id (`linux/posix_acl.h`).
const ACL_USER: u16 = 0x02;
const ACL_GROUP: u16 = 0x08;
/// The version precedes the entries.
const ACL_HEADER_BYTES: usize = 4;

/// Why options are no map.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdMapError {
    #[error(
        "-o {0}: it needs LOCAL:CLUSTER:COUNT, such as 0:100000:65536, with a count above 0 and \
         ids below {STRANGER}"
    )]
    Range(String),
    #[error("-o {0}: it overlaps an earlier range, here or in the cluster: map each id only once")]
    Overlap(String),
    #[error("-o {0} lacks {1}, the id of this process: add -o {0}={1}:CLUSTER:1")]
    Mounter(&'static str, u32),
}

#[derive(Clone, Copy, Debug)]
struct Range {
    local: u32,
    cluster: u32,
    count: u32,
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<u32>> = text.split(':').map(|part| part.parse().ok()).collect();
        let [local, cluster, count] = numbers?[..] else { return None };
        let fits = count > 0 && local.max(cluster).checked_add(count)? <= STRANGER;
        fits.then_some(Self { local, cluster, count })
    }

    fn overlaps(self, other: Self) -> bool {
        let meet = |own, theirs| own < theirs + other.count && theirs < own + self.count;
        meet(self.local, other.local) || meet(self.cluster, other.cluster)
    }
}

/// The map of users or of groups. Without ranges, each id stands for itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(Vec<Range>);

impl Ranges {
    fn parse(words: &[String], option: &'static str, own: u32) -> Result<Self, IdMapError> {
        let mut all = Self::default();
        for word in words {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            if key == option {
                let range = Range::parse(value).ok_or_else(|| IdMapError::Range(word.clone()))?;
                if all.0.iter().any(|other| other.overlaps(range)) {
                    return Err(IdMapError::Overlap(word.clone()));
                }
                all.0.push(range);
            }
        }
        // Mounting, syncing and unmounting open the root as this process.
        all.to_cluster(own).map(|_| all).ok_or(IdMapError::Mounter(option, own))
    }

    fn shift(&self, id: u32, ends: fn(&Range) -> (u32, u32)) -> Option<u32> {
        if self.0.is_empty() {
            return Some(id);
        }
        self.0.iter().find_map(|range| {
            let (from, to) = ends(range);
            id.checked_sub(from).filter(|offset| *offset < range.count).map(|offset| to + offset)
        })
    }

    pub(crate) fn to_cluster(&self, id: u32) -> Option<u32> {
        self.shift(id, |range| (range.local, range.cluster))
    }

    fn to_local(&self, id: u32) -> Option<u32> {
        self.shift(id, |range| (range.cluster, range.local))
    }

    /// The id of a caller in its credentials.
    pub(crate) fn of_caller(&self, id: u32) -> u32 {
        self.to_cluster(id).unwrap_or(STRANGER)
    }
}

/// Both maps of a mount.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdMap {
    pub(crate) users: Ranges,
    pub(crate) groups: Ranges,
}

impl IdMap {
    /// The maps in the options of a mount that this user and group make.
    pub(crate) fn parse(words: &[String], uid: u32, gid: u32) -> Result<Self, IdMapError> {
        let users = Ranges::parse(words, "uidmap", uid)?;
        Ok(Self { users, groups: Ranges::parse(words, "gidmap", gid)? })
    }

    pub(crate) fn has(&self, uid: u32, gid: u32) -> bool {
        self.users.to_cluster(uid).is_some() && self.groups.to_cluster(gid).is_some()
    }

    /// Attributes for the kernel. No program runs as nobody because of a foreign owner.
    pub(crate) fn shown(&self, file: &Attributes) -> Attributes {
        let (uid, gid) = (self.users.to_local(file.uid), self.groups.to_local(file.gid));
        let foreign = uid.map_or(S_ISUID, |_| 0) | gid.map_or(S_ISGID, |_| 0);
        let mode = if file.kind == FileType::Regular { file.mode & !foreign } else { file.mode };
        Attributes { uid: uid.unwrap_or(NOBODY), gid: gid.unwrap_or(NOBODY), mode, ..*file }
    }

    /// A change for the cluster. `None` if it names an id outside the map, or nobody: `sed -i` and
    /// `cp -p` write back what they were shown, which would give a foreign file to that user.
    pub(crate) fn stored(&self, mut set: SetAttributes) -> Option<SetAttributes> {
        for (id, ranges) in [(&mut set.uid, &self.users), (&mut set.gid, &self.groups)] {
            if let Some(id) = id {
                *id = ranges.to_cluster(*id).filter(|_| *id != NOBODY || ranges.0.is_empty())?;
            }
        }
        Some(set)
    }

    pub(crate) fn shown_acl(&self, acl: &[u8]) -> Vec<u8> {
        let shown = self.map_acl(acl, |ranges, id| ranges.to_local(id).or(Some(NOBODY)));
        shown.expect("every id can be shown")
    }

    /// `None` if an entry is outside the map, or for nobody: setfacl(1) writes back what it was
    /// shown, which would pass a foreign user's rights on.
    pub(crate) fn stored_acl(&self, acl: &[u8]) -> Option<Vec<u8>> {
        self.map_acl(acl, |ranges, id| ranges.to_cluster(id).filter(|_| id != NOBODY))
    }

    /// The replicas judge whether the ACL is well-formed.
    fn map_acl(&self, acl: &[u8], map: fn(&Ranges, u32) -> Option<u32>) -> Option<Vec<u8>> {
        let split = |&[t0, t1, _, _, id @ ..]: &[u8; 8]| {
            (u16::from_le_bytes([t0, t1]), u32::from_le_bytes(id))
        };
        let mut acl = acl.to_vec();
        if self.users.0.is_empty() && self.groups.0.is_empty() {
            return Some(acl);
        }
        let (entries, _) = acl.get_mut(ACL_HEADER_BYTES..).unwrap_or_default().as_chunks_mut();
        for entry in &mut *entries {
            let (ranges, id) = match split(entry) {
                (ACL_USER, id) => (&self.users, id),
                (ACL_GROUP, id) => (&self.groups, id),
                _ => continue,
            };
            if !ranges.0.is_empty() {
                entry[4..].copy_from_slice(&map(ranges, id)?.to_le_bytes());
            }
        }
        entries.sort_by_key(split);
        Some(acl)
    }
}

/// Whether an extended attribute is an ACL.
pub(crate) fn is_acl(name: &[u8]) -> bool {
    matches!(name, b"system.posix_acl_access" | b"system.posix_acl_default")
}
