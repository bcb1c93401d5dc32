//! Consistency check of the whole state: recomputes every invariant of the tables.

mod delegations;
mod history;
mod limbo;
mod locks;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bftfs_proto::types::{ClientId, SessionId};
use bftfs_state::{Digest, Source, Tree, TreeEntry};
use serde::de::DeserializeOwned;

use crate::admin::approvals::{Approvals, REQUESTS_MAX, approved_level};
use crate::admin::registry::{self, Registry};
use crate::admin::replicas::Replicas;
use crate::attributes::{FileType, Ino, ROOT};
use crate::files::acl::{Acl, AclKind};
use crate::files::directory::entry_bytes;
use crate::files::xattr::{VALUE_BYTES_MAX, XATTRS_MAX, mark_of, xattr_bytes};
use crate::layout::{
    self, BLOCK_BYTES, COOKIE_FIRST, DISK_KEY, Dentry, FILE_BYTES_MAX, Garbage, INDEX_KEY, Inode,
    MEMORY_KEY, NAME_BYTES_MAX, REGISTRY_KEY, Slot, Superblock, TARGET_BYTES_MAX, mark, table,
};
use crate::level::Levels;
use crate::operation::{AdminLogEntry, AdminRequest, DiskSpace, RegisteredClient};
use crate::sessions::delegation::{Delegation, Holder};
use crate::sessions::home::Home;
use crate::sessions::limbo::{Limbo, Subscriber, Subscriptions, Unnamed};
use crate::sessions::locks::{FileLocks, Record as _, SessionLocks};
use crate::sessions::ranges::Later;

/// A description of a broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inconsistency(String);

impl fmt::Display for Inconsistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Checks the state of a file system. Returns nothing if it is consistent.
///
/// Takes memory and time in proportion to the number of keys. Reads all records, but no contents
/// of files.
#[must_use]
pub fn check(tree: &Tree) -> Vec<Inconsistency> {
    let mut tables = Tables::default();
    for (key, record) in tree.prefix(&[]) {
        if tables.read(key, record).is_none() {
            tables.damage(match record.try_read() {
                Ok(_) => format!("key {key:02x?} or its record is malformed"),
                Err(missing) => format!("key {key:02x?} cannot be read: {missing}"),
            });
        }
    }
    tables.check_names();
    tables.check_inodes();
    tables.check_orphans();
    tables.check_subscriptions();
    tables.check_xattrs();
    tables.check_forks();
    tables.check_locks();
    tables.check_superblock();
    tables.check_clients();
    tables.check_index();
    tables.check_history();
    tables.check_delegations();
    tables.damages
}

/// Opens the file system with this root, and checks it.
///
/// # Errors
/// The first inconsistency, which may be that a page or a record cannot be read.
pub fn open_checked(root: Digest, source: Arc<dyn Source>) -> Result<Tree, Inconsistency> {
    let unreadable = |error: &dyn fmt::Display| Inconsistency(format!("{error}"));
    let mut tree = Tree::open_over(root, source).map_err(|error| unreadable(&error))?;
    tree.keep_in_memory(layout::is_resident).map_err(|error| unreadable(&error))?;
    check(&tree).into_iter().next().map_or(Ok(tree), Err)
}

#[derive(Default)]
struct Tables {
    superblock: Option<Superblock>,
    inodes: BTreeMap<Ino, Inode>,
    /// Whether directories lead to the root, as far as that is known.
    rooted: BTreeMap<Ino, bool>,
    dentries: BTreeMap<(Ino, Vec<u8>), Dentry>,
    slots: BTreeMap<(Ino, u64), Slot>,
    /// Blocks of each fork: the end of the last one, and the sum of their bytes.
    forks: BTreeMap<u64, (u64, u64)>,
    targets: BTreeMap<Ino, u64>,
    /// Files that sessions keep, with the number of sessions.
    orphans: BTreeMap<Ino, u64>,
    subscriptions: Option<Subscriptions>,
    subscribers: BTreeMap<SessionId, Subscriber>,
    limbo: BTreeMap<u64, Limbo>,
    unnamed: BTreeMap<Ino, Unnamed>,
    xattrs: BTreeMap<Ino, Xattrs>,
    garbage: BTreeSet<Garbage>,
    locks: BTreeMap<Ino, FileLocks>,
    session_locks: BTreeMap<SessionId, SessionLocks>,
    /// The files of which sessions have a record that they locked them.
    locked: BTreeSet<(SessionId, Ino)>,
    registry: Option<Registry>,
    clients: BTreeMap<ClientId, RegisteredClient>,
    approvals: Approvals,
    /// The agreed disk space and what replicas report, if it is not enough.
    disk: Option<DiskSpace>,
    disks: BTreeMap<u64, DiskSpace>,
    indexed_below: Option<Vec<u8>>,
    named: BTreeSet<(Ino, Ino, u64)>,
    delegations: BTreeMap<Ino, Delegation>,
    homes: BTreeMap<Ino, Home>,
    intact: BTreeSet<Ino>,
    old_numbers: u64,
    later: BTreeMap<Ino, Later>,
    holders: BTreeMap<SessionId, Holder>,
    holders_count: Option<u64>,
    history: history::HistoryTables,
    damages: Vec<Inconsistency>,
}

/// The extended attributes of an inode.
#[derive(Clone, Copy, Debug, Default)]
struct Xattrs {
    count: usize,
    /// Bytes that they take of the quota.
    held: u64,
    /// The marks that the inode must have.
    marks: u16,
    /// There are attributes without a mark.
    has_others: bool,
    /// The permission bits that correspond to the access ACL.
    mode: Option<u16>,
}

fn record<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((record, [])) => Some(record),
        _ => None,
    }
}

fn is_name(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(&0)
}

/// Checks the count of logged changes, or an entry of the log.
fn read_guard(key: &[u8], bytes: &[u8]) -> Option<()> {
    match layout::number_of(key) {
        Some(number) => (record::<AdminLogEntry>(bytes)?.number == number).then_some(()),
        None => record::<u64>(bytes).filter(|_| key.len() == 1).map(drop),
    }
}

impl Tables {
    /// Reads one record. `None` if its key belongs to no table or the record is missing or
    /// malformed.
    #[expect(clippy::too_many_lines, reason = "a table: one arm for each table")]
    fn read(&mut self, key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
        let read = || entry.try_read().ok();
        match *key.first()? {
            table::SUPERBLOCK if key.len() == 1 => self.superblock = Some(record(&read()?)?),
            table::INODE => {
                self.inodes.insert(Ino(layout::number_of(key)?), record(&read()?)?);
            }
            table::DENTRY => {
                let (directory, name) = layout::split_named(key).filter(|it| is_name(it.1))?;
                self.dentries.insert((directory, name.into()), record(&read()?)?);
            }
            table::SLOT => {
                let (directory, cookie) = layout::split_two(key)?;
                self.slots.insert((Ino(directory), cookie), record(&read()?)?);
            }
            table::BLOCK if (1..=BLOCK_BYTES).contains(&entry.len()) => {
                let (fork, index) = layout::split_two(key)?;
                let start = index.checked_mul(BLOCK_BYTES as u64)?;
                let (end, held) = self.forks.entry(fork).or_default();
                *end = start.checked_add(entry.len() as u64)?;
                *held += entry.len() as u64;
            }
            table::TARGET if (1..=TARGET_BYTES_MAX).contains(&entry.len()) => {
                self.targets.insert(Ino(layout::number_of(key)?), entry.len() as u64);
            }
            table::ORPHAN if entry.is_empty() => {
                let (_, ino) = layout::split_two(key)?;
                *self.orphans.entry(Ino(ino)).or_default() += 1;
            }
            table::HISTORY..=table::SHORT_DISKS => self.history.read(key, entry)?,
            table::GARBAGE if entry.is_empty() || record::<u64>(&read()?).is_some() => {
                self.garbage.insert(Garbage::from_key(key)?);
            }
            table::XATTR if entry.len() <= VALUE_BYTES_MAX => self.read_xattr(key, entry)?,
            table::LOCKS => {
                self.locks.insert(Ino(layout::number_of(key)?), FileLocks::decode(&read()?)?);
            }
            table::SESSION_LOCKS if key.len() == 9 => {
                let locks = SessionLocks::decode(&read()?)?;
                self.session_locks.insert(SessionId(layout::number_of(key)?), locks);
            }
            table::SESSION_LOCKS if entry.is_empty() => {
                let (session, ino) = layout::split_two(key)?;
                self.locked.insert((SessionId(session), Ino(ino)));
            }
            table::CUSTODY => self.read_custody(key, &read()?)?,
            table::MEMORY | table::DISK => self.read_capacity(key, &read()?)?,
            table::LEVEL if key.len() == 1 => drop(record::<Levels>(&read()?)?),
            table::REPLICAS if key.len() == 1 => drop(record::<Replicas>(&read()?)?),
            table::APPROVALS if key.len() == 1 => self.approvals = record(&read()?)?,
            table::GUARD => read_guard(key, &read()?)?,
            table::CLIENT if key == REGISTRY_KEY => self.registry = Some(record(&read()?)?),
            table::CLIENT => {
                let (client, _) = registry::decode(&read()?)?;
                self.clients.insert(layout::client_of(key)?, client);
            }
            table::INDEX if key == INDEX_KEY && !entry.is_empty() => {
                self.indexed_below = Some(read()?.to_vec());
            }
            table::INDEX if entry.is_empty() => {
                self.named.insert(layout::split_indexed(key)?);
            }
            table::SUBSCRIPTION | table::LIMBO | table::UNNAMED => {
                self.read_limbo(key, &read()?)?;
            }
            table::DELEGATION
            | table::HOLDER
            | table::GRANTED
            | table::HOME
            | table::INTACT
            | table::RANGE => {
                self.read_delegation(key, &read()?)?;
            }
            _ => return None,
        }
        Some(())
    }

    fn read_capacity(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        match key {
            MEMORY_KEY => drop(record::<u64>(bytes)?),
            DISK_KEY => self.disk = Some(record(bytes)?),
            [table::DISK, ..] => {
                let (space, _) = record::<(DiskSpace, SessionId)>(bytes)?;
                self.disks.insert(layout::number_of(key)?, space);
            }
            _ => return None,
        }
        Some(())
    }

    fn read_xattr(&mut self, key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
        let (ino, name) = layout::split_named(key)?;
        let xattrs = self.xattrs.entry(ino).or_default();
        xattrs.count += 1;
        xattrs.held += xattr_bytes(name, entry.len());
        xattrs.marks |= mark_of(name);
        xattrs.has_others |= mark_of(name) == 0;
        if let Some(kind) = AclKind::of(name) {
            let bytes = entry.try_read().ok()?;
            let acl = Acl::decode(&bytes).ok().filter(|acl| acl.encode() == *bytes)?;
            if kind == AclKind::Access {
                xattrs.mode = Some(acl.mode()).filter(|_| !acl.is_minimal());
                xattrs.mode?;
            }
        }
        is_name(name).then_some(())
    }

    fn damage(&mut self, what: String) {
        self.damages.push(Inconsistency(what));
    }

    fn require(&mut self, sound: bool, what: impl FnOnce() -> String) {
        if !sound {
            self.damage(what());
        }
    }

    /// Names and slots correspond to each other, and refer to existing directories and files.
    fn check_names(&mut self) {
        for ((directory, name), dentry) in self.dentries.clone() {
            let slot = self.slots.get(&(directory, dentry.cookie));
            let matches = slot.is_some_and(|slot| {
                (slot.ino, slot.kind, slot.name.as_ref()) == (dentry.ino, dentry.kind, &name[..])
            });
            let parent = self.inodes.get(&directory).copied();
            let cookies = COOKIE_FIRST..parent.map_or(0, |parent| parent.next_cookie);
            let kind = self.inodes.get(&dentry.ino).map(|inode| inode.kind);
            let name = String::from_utf8_lossy(&name).into_owned();
            let at = || format!("name {name:?} in directory {directory}");
            self.require(matches, || format!("{} has no matching slot", at()));
            self.require(cookies.contains(&dentry.cookie), || {
                format!("{} has an invalid cookie", at())
            });
            self.require(parent.is_some_and(|parent| parent.is_directory()), || {
                format!("{} has no directory", at())
            });
            self.require(kind == Some(dentry.kind), || format!("{} refers to no such file", at()));
        }
        let (names, slots) = (self.dentries.len(), self.slots.len());
        self.require(names == slots, || format!("there are {names} names but {slots} slots"));
    }

    fn check_inodes(&mut self) {
        let mut names: BTreeMap<Ino, Vec<Ino>> = BTreeMap::new();
        let mut contents: BTreeMap<Ino, (u64, u64, u32)> = BTreeMap::new();
        for ((directory, name), dentry) in &self.dentries {
            names.entry(dentry.ino).or_default().push(*directory);
            let (entries, held, subdirectories) = contents.entry(*directory).or_default();
            *entries += 1;
            *held += entry_bytes(name);
            *subdirectories += u32::from(dentry.kind == FileType::Directory);
        }
        for (ino, mut inode) in self.inodes.clone() {
            let parents = names.get(&ino).map_or(&[][..], Vec::as_slice);
            self.check_common(ino, &inode, parents);
            self.check_marks(ino, &inode);
            // The extended attributes are checked. The rest is what the contents take.
            let xattrs = self.xattrs.get(&ino).copied().unwrap_or_default();
            self.require(inode.held >= xattrs.held, || {
                format!("inode {ino} counts fewer bytes than its attributes take")
            });
            inode.held = inode.held.saturating_sub(xattrs.held);
            match inode.kind {
                FileType::Directory => {
                    let within = contents.get(&ino).copied().unwrap_or_default();
                    self.check_directory(ino, &inode, parents, within);
                }
                FileType::Symlink => {
                    let len = self.targets.get(&ino).copied();
                    self.require(len == Some(inode.size) && inode.held == inode.size, || {
                        format!("link {ino} and its target differ in length")
                    });
                }
                FileType::Regular => self.check_file(ino, &inode),
                _ => self.require(inode.size == 0 && inode.held == 0, || {
                    format!("inode {ino} has contents but is not a regular file")
                }),
            }
        }
        let links = self.inodes.values().filter(|inode| inode.kind == FileType::Symlink).count();
        let targets = self.targets.len();
        self.require(links == targets, || format!("there are {links} links, {targets} targets"));
    }

    fn check_common(&mut self, ino: Ino, inode: &Inode, parents: &[Ino]) {
        let times = [inode.atime, inode.mtime, inode.ctime, inode.btime];
        self.require(times.iter().all(|time| time.nsec < 1_000_000_000), || {
            format!("inode {ino} has a malformed time")
        });
        let nlink = inode.nlink as usize;
        self.require(inode.is_directory() || nlink == parents.len(), || {
            format!("inode {ino} counts {nlink} names but has {}", parents.len())
        });
        self.require(nlink == 0 || !inode.is_temporary(), || {
            format!("inode {ino} has names, and is recorded as never having had one")
        });
    }

    fn check_marks(&mut self, ino: Ino, inode: &Inode) {
        let xattrs = self.xattrs.get(&ino).copied().unwrap_or_default();
        let Xattrs { count, marks, has_others, mode, .. } = xattrs;
        let is_bare = inode.mode & mark::BARE != 0;
        let marked = inode.mode & !0o7777 & !mark::BARE;
        self.require(marked == marks && !(is_bare && has_others), || {
            format!("inode {ino} has a malformed mode, or marks that contradict its attributes")
        });
        self.require(mode.is_none_or(|mode| mode == inode.mode & 0o777), || {
            format!("inode {ino} has a mode and an ACL that contradict each other")
        });
        self.require(count <= XATTRS_MAX, || format!("inode {ino} has {count} attributes"));
    }

    fn check_directory(
        &mut self,
        ino: Ino,
        inode: &Inode,
        parents: &[Ino],
        (entries, held, subdirectories): (u64, u64, u32),
    ) {
        self.require((inode.size, inode.held) == (entries, held), || {
            format!("directory {ino} counts its entries wrongly: {entries} of {held} bytes")
        });
        let (nlink, named): (u32, &[Ino]) = match inode.nlink {
            0 => (0, &[]),
            _ if ino == ROOT => (2 + subdirectories, &[]),
            _ => (2 + subdirectories, &[inode.parent]),
        };
        self.require(inode.nlink == nlink && parents == named, || {
            format!("directory {ino} counts its links wrongly or has another parent")
        });
        let leads_to_root = self.leads_to_root(ino);
        self.require(leads_to_root, || format!("directory {ino} does not lead to the root"));
    }

    /// Whether the parents of a directory lead to the root, or to a directory without name.
    fn leads_to_root(&mut self, mut ino: Ino) -> bool {
        let mut way = Vec::new();
        let leads = loop {
            if let Some(known) = self.rooted.get(&ino) {
                break *known;
            }
            // Whoever comes here again on this way is in a cycle.
            self.rooted.insert(ino, false);
            way.push(ino);
            match self.inodes.get(&ino) {
                Some(inode) if inode.parent == ino => break ino == ROOT || inode.nlink == 0,
                Some(inode) => ino = inode.parent,
                None => break false,
            }
        };
        self.rooted.extend(way.into_iter().map(|ino| (ino, leads)));
        leads
    }

    fn check_file(&mut self, ino: Ino, inode: &Inode) {
        let (end, held) = self.forks.get(&inode.fork).copied().unwrap_or_default();
        self.require(end <= inode.size && inode.size <= FILE_BYTES_MAX, || {
            format!("file {ino} of {} bytes has a block up to {end}", inode.size)
        });
        self.require(inode.held == held, || {
            format!("file {ino} holds {held} bytes but counts {}", inode.held)
        });
    }

    /// Extended attributes belong to an inode, or are garbage.
    fn check_xattrs(&mut self) {
        let owners: Vec<Ino> = self.xattrs.keys().copied().collect();
        for ino in owners {
            let garbage = self.garbage.contains(&Garbage::Xattrs(ino));
            self.require(self.inodes.contains_key(&ino) != garbage, || {
                format!("attributes belong to no inode, or to {ino} although they are garbage")
            });
        }
    }

    /// Each fork belongs to one file, or is garbage.
    fn check_forks(&mut self) {
        let files = self.inodes.values().filter(|inode| inode.kind == FileType::Regular);
        let mut owned = BTreeSet::new();
        let shared: Vec<u64> =
            files.map(|file| file.fork).filter(|&fork| !owned.insert(fork)).collect();
        for fork in shared {
            self.damage(format!("fork {fork} belongs to several files"));
        }
        let forks: Vec<u64> = self.forks.keys().copied().collect();
        for fork in forks {
            let garbage = self.garbage.contains(&Garbage::Fork(fork));
            self.require(owned.contains(&fork) != garbage, || {
                format!("fork {fork} belongs to no file, or to one although it is garbage")
            });
        }
    }

    fn check_superblock(&mut self) {
        let Some(superblock) = self.superblock else {
            return self.damage("there is no superblock".into());
        };
        let held = self.inodes.values().fold(0, |sum: u64, inode| sum.saturating_add(inode.held));
        let used = (superblock.used_bytes, superblock.used_inodes);
        let found = (held, self.inodes.len() as u64);
        self.require(used == found, || {
            format!("bytes and inodes are counted as {used:?} but are {found:?}")
        });
        let capacity = (superblock.capacity_bytes, superblock.capacity_inodes);
        self.require(used.0 <= capacity.0 && used.1 <= capacity.1, || {
            format!("bytes and inodes in use are {used:?}, more than {capacity:?}")
        });
        self.require(self.disk <= self.disks.values().max().copied(), || {
            "disk space is limited but no replica reports that".into()
        });
        let inos = self.inodes.keys().chain(self.xattrs.keys()).map(|ino| ino.0);
        let last = inos.chain(self.forks.keys().copied()).max();
        self.require(last < Some(superblock.next_number), || {
            format!("the next number is {} but {last:?} is taken", superblock.next_number)
        });
    }

    fn check_clients(&mut self) {
        let unsound = self.clients.iter().find(|(_, client)| client.check().is_err());
        if let Some((id, _)) = unsound {
            let damage = format!("the rule of client {id} is malformed");
            self.damage(damage);
        }
        let admin =
            |client: &&RegisteredClient| client.rule.as_ref().is_some_and(|rule| rule.admin);
        let admins = self.clients.values().filter(admin).count();
        let (found, counted) = ((self.clients.len(), admins), self.registry.unwrap_or_default());
        let counted = (counted.clients as usize, counted.admins as usize);
        self.require(found == counted && (self.registry.is_some() == (found.0 > 0)), || {
            format!("clients and administrators are counted as {counted:?} but are {found:?}")
        });
        self.check_approvals(admins);
    }

    /// Enough administrators can ask for a change, each has at most one request, and fewer than
    /// needed ask for the same.
    fn check_approvals(&mut self, admins: usize) {
        let Approvals { needed, requests } = core::mem::take(&mut self.approvals);
        let by: BTreeSet<_> = requests.iter().map(|request| request.administrator).collect();
        let is_admin = |id| self.clients.get(id).is_some_and(RegisteredClient::is_admin);
        let needed = needed as usize;
        let sound = requests.iter().all(|AdminRequest { change, .. }| {
            let same = requests.iter().filter(|other| other.change == *change);
            same.filter(|other| approved_level(other).is_none()).count() < needed
        }) && by.len() == requests.len()
            && by.iter().all(is_admin)
            && requests.len() <= REQUESTS_MAX
            && (1..=admins.max(1)).contains(&needed);
        self.require(sound, || {
            format!("{needed} of {admins} administrators have to agree, and ask for {requests:?}")
        });
    }

    /// The index has exactly the names of files below its cursor.
    fn check_index(&mut self) {
        let names = self.dentries.iter().filter(|((directory, name), dentry)| {
            dentry.kind != FileType::Directory
                && self
                    .indexed_below
                    .as_ref()
                    .is_some_and(|cursor| layout::dentry_key(*directory, name) < *cursor)
        });
        let names: BTreeSet<_> =
            names.map(|((directory, _), name)| (name.ino, *directory, name.cookie)).collect();
        let wrong = names.symmetric_difference(&self.named).count();
        self.require(wrong == 0, || format!("{wrong} names differ from the index"));
        let confined = |client: &RegisteredClient| {
            client.rule.as_ref().is_some_and(|rule| rule.subtree.is_some())
        };
        let begun = self.indexed_below.is_some() || !self.clients.values().any(confined);
        self.require(begun, || "clients are confined but there is no index of names".into());
    }
}
