//! Consistency check of the whole state: recomputes every invariant of the tables.

mod authors;
mod delegations;
mod erasure;
mod files;
mod history;
mod limbo;
mod locks;
mod reservations;
mod view;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bftfs_proto::types::{ClientId, SessionId};
use bftfs_state::{Digest, Source, Tree, TreeEntry};
use serde::de::DeserializeOwned;

use self::files::Xattrs;
use self::view::View;
use crate::admin::approvals::{REQUESTS_MAX, approved_level};
use crate::admin::guard::Lone;
use crate::admin::registry::{self, Registry};
use crate::admin::replicas::Replicas;
use crate::admin::requests::{Approvals, Requests, fit};
use crate::admin::succession::Inherited;
use crate::attributes::{FileType, Ino};
use crate::files::xattr::VALUE_BYTES_MAX;
use crate::layout::{
    self, BLOCK_BYTES, DISK_KEY, Dentry, Garbage, INDEX_KEY, Inode, MEMORY_KEY, NAME_BYTES_MAX,
    REGISTRY_KEY, Slot, Superblock, TARGET_BYTES_MAX, table,
};
use crate::level::Levels;
use crate::operation::{AdminLogEntry, AdminRequest, ClosedClient, DiskSpace, RegisteredClient};
use crate::salvage::level_of_mark;
use crate::sessions::delegation::{Delegation, Holder};
use crate::sessions::limbo::{Subscriber, Subscriptions};
use crate::sessions::locks::{FileLocks, Record as _, SessionLocks};
use crate::sessions::ranges::Later;

pub use self::view::CheckNotes;

/// Inconsistencies that are described one by one.
const NAMED_MAX: usize = 1000;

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
/// Takes memory in proportion to the number of files. Reads all records, but no contents of files.
#[must_use]
pub fn check(tree: &Tree) -> Vec<Inconsistency> {
    check_with(tree, &mut BTreeMap::new())
}

/// Like [`check`], but what grows with the files is in `tally`, and few pages of a paged tree are
/// in memory at a time.
#[must_use]
pub fn check_with(tree: &Tree, tally: &mut dyn CheckNotes) -> Vec<Inconsistency> {
    let (view, mut tables) = (&View::new(tree, tally), Tables::default());
    let read = |key: &[u8], record: TreeEntry<'_>| {
        if record.is_lost() {
            tables.level_of_marks = tables.level_of_marks.max(level_of_mark(key));
        }
        if tables.read(key, record).is_none() {
            tables.damage(match record.try_read() {
                Ok(_) => format!("key {key:02x?} or its record is malformed"),
                Err(missing) => format!("key {key:02x?} cannot be read: {missing}"),
            });
        }
        None
    };
    view.scan([], read).for_each(|()| {});
    tables.check_names(view);
    tables.check_inodes(view);
    tables.check_orphans(view);
    tables.check_subscriptions();
    tables.check_xattrs(view);
    tables.check_forks(view);
    tables.check_authors(view);
    tables.check_locks(view);
    tables.check_superblock();
    tables.check_clients();
    tables.check_index(view);
    tables.check_history(view);
    tables.check_erasures(view);
    tables.check_reservations(view);
    tables.check_delegations(view);
    let level = view.get::<Levels>(layout::LEVEL_KEY).unwrap_or_default().agreed;
    tables.require(tables.level_of_marks <= Some(level), || {
        format!("values are marked as lost at level {level}")
    });
    let more = tables.more_damages;
    tables.damages.extend((more > 0).then(|| Inconsistency(format!("{more} more are broken"))));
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

/// The tables that do not grow with the files, and sums of the others.
#[derive(Default)]
struct Tables {
    superblock: Option<Superblock>,
    inodes: u64,
    /// The bytes that the inodes count.
    held: u64,
    /// The highest number of an inode or a fork.
    last_number: Option<u64>,
    /// The level that the values need which are marked as lost.
    level_of_marks: Option<u32>,
    slots: u64,
    targets: u64,
    subscriptions: Option<Subscriptions>,
    subscribers: BTreeMap<SessionId, Subscriber>,
    last_in_limbo: u64,
    last_garbage: Option<Garbage>,
    locks: BTreeMap<Ino, FileLocks>,
    session_locks: BTreeMap<SessionId, SessionLocks>,
    /// The files of which sessions have a record that they locked them.
    locked: BTreeSet<(SessionId, Ino)>,
    /// The expired sessions in the record of each file, until the index has them too.
    expired: BTreeSet<(SessionId, Ino)>,
    registry: Option<Registry>,
    clients: BTreeMap<ClientId, RegisteredClient>,
    approvals: Approvals,
    requests: Requests,
    /// The agreed disk space and what replicas report, if it is not enough.
    disk: Option<DiskSpace>,
    disks: BTreeMap<u64, DiskSpace>,
    indexed_below: Option<Vec<u8>>,
    indexed: u64,
    delegations: BTreeMap<Ino, Delegation>,
    old_numbers: u64,
    later: BTreeMap<Ino, Later>,
    holders: BTreeMap<SessionId, Holder>,
    holders_count: Option<u64>,
    history: history::HistoryTables,
    damages: Vec<Inconsistency>,
    more_damages: u64,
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

/// The offset in its file at which a block ends, unless it is malformed.
fn block_end(key: &[u8], entry: TreeEntry<'_>) -> Option<u64> {
    let (_, index) = layout::split_two(key).filter(|_| (1..=BLOCK_BYTES).contains(&entry.len()))?;
    index.checked_mul(BLOCK_BYTES as u64)?.checked_add(entry.len() as u64)
}

/// Checks the count of logged changes, or an entry of the log.
fn read_guard(key: &[u8], bytes: &[u8]) -> Option<()> {
    match layout::number_of(key) {
        Some(number) => (record::<AdminLogEntry>(bytes)?.number == number).then_some(()),
        None if key == layout::LONE_KEY => record::<Lone>(bytes).map(drop),
        None if key == layout::SUCCESSION_KEY => record::<Inherited>(bytes).map(drop),
        None => record::<u64>(bytes)
            .filter(|_| matches!(key, layout::GUARD_KEY | layout::UNGUARDED_KEY))
            .map(drop),
    }
}

impl Tables {
    /// Reads one record. `None` if its key belongs to no table or the record is missing or
    /// malformed.
    fn read(&mut self, key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
        let read = || entry.try_read().ok();
        match *key.first()? {
            _ if entry.is_lost() && level_of_mark(key).is_none() => return None,
            table::SUPERBLOCK if key.len() == 1 => self.superblock = Some(record(&read()?)?),
            table::INODE => {
                let (ino, inode) = (layout::number_of(key)?, record::<Inode>(&read()?)?);
                self.last_number = Some(ino);
                self.inodes += 1;
                self.held = self.held.saturating_add(inode.held);
            }
            table::DENTRY => {
                layout::split_named(key).filter(|it| is_name(it.1))?;
                record::<Dentry>(&read()?)?;
            }
            table::SLOT => {
                layout::split_two(key).and(record::<Slot>(&read()?))?;
                self.slots += 1;
            }
            table::BLOCK => drop(block_end(key, entry)?),
            table::TARGET if (1..=TARGET_BYTES_MAX).contains(&entry.len()) => {
                layout::number_of(key)?;
                self.targets += 1;
            }
            table::ORPHAN if entry.is_empty() => drop(layout::split_two(key)?),
            table::HISTORY..=table::SHORT_DISKS => self.history.read(key, entry)?,
            table::GARBAGE if entry.is_empty() || record::<u64>(&read()?).is_some() => {
                self.last_garbage = Some(Garbage::from_key(key)?);
            }
            table::XATTR if entry.len() <= VALUE_BYTES_MAX => Xattrs::default().add(key, entry)?,
            table::LOCKS => {
                self.locks.insert(Ino(layout::number_of(key)?), FileLocks::decode(&read()?)?);
            }
            table::SESSION_LOCKS => self.read_session_locks(key, &read()?)?,
            table::CUSTODY => self.read_custody(key, &read()?)?,
            table::EXPIRED_LOCKS..=table::EXPIRED_CUSTODY => self.read_expired(key, &read()?)?,
            table::MEMORY | table::DISK => self.read_capacity(key, &read()?)?,
            table::LEVEL if key.len() == 1 => drop(record::<Levels>(&read()?)?),
            table::REPLICAS if key.len() == 1 => drop(record::<Replicas>(&read()?)?),
            table::APPROVALS if key.len() == 1 => self.approvals = record(&read()?)?,
            table::APPROVALS => self.read_requests(key, &read()?)?,
            table::MAKING => history::read_making(key, entry)?,
            table::ERASED => erasure::read(key, entry)?,
            table::AUTHORS => authors::read(key, entry)?,
            table::RESERVED => reservations::read(key, entry)?,
            table::GUARD => read_guard(key, &read()?)?,
            table::CLIENT if key == REGISTRY_KEY => self.registry = Some(record(&read()?)?),
            table::CLIENT => self.read_client(key, &read()?)?,
            table::INDEX if key == INDEX_KEY && !entry.is_empty() => {
                self.indexed_below = Some(read()?.to_vec());
            }
            table::INDEX if entry.is_empty() => {
                layout::split_indexed(key)?;
                self.indexed += 1;
            }
            table::SUBSCRIPTION | table::LIMBO | table::UNNAMED => {
                self.read_limbo(key, &read()?)?;
            }
            table::DELEGATION
            | table::HOLDER
            | table::GRANTED
            | table::HOME
            | table::INTACT
            | table::RANGE => self.read_delegation(key, &read()?)?,
            _ => return None,
        }
        Some(())
    }

    fn read_client(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        let (client, _, closed) = registry::decode(bytes)?;
        if let Some(ClosedClient { rule, .. }) = closed {
            (client.rule.is_none() && !rule.admin && rule.check().is_ok()).then_some(())?;
        }
        self.clients.insert(layout::client_of(key)?, client);
        Some(())
    }

    fn read_session_locks(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        if key.len() == 9 {
            let locks = SessionLocks::decode(bytes)?;
            self.session_locks.insert(SessionId(layout::number_of(key)?), locks);
        } else {
            let (session, ino) = layout::split_two(key).filter(|_| bytes.is_empty())?;
            self.locked.insert((SessionId(session), Ino(ino)));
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

    fn damage(&mut self, what: String) {
        match self.damages.len() {
            NAMED_MAX => self.more_damages += 1,
            _ => self.damages.push(Inconsistency(what)),
        }
    }

    fn require(&mut self, sound: bool, what: impl FnOnce() -> String) {
        if !sound {
            self.damage(what());
        }
    }

    fn check_superblock(&mut self) {
        let Some(superblock) = self.superblock else {
            return self.damage("there is no superblock".into());
        };
        let used = (superblock.used_bytes, superblock.used_inodes);
        let found = (self.held, self.inodes);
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
        let last = self.last_number;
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

    fn read_requests(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        let (id, own) = (layout::number_of(key)?, record::<Requests>(bytes)?);
        own.administrators().all(|it| u64::from(it.0) == id).then_some(())?;
        self.requests.waiting.extend(own.waiting);
        self.requests.ended.extend(own.ended);
        Some(())
    }

    /// Enough administrators can ask for a change, their requests are within the limits, and fewer
    /// than needed ask for the same, each once.
    fn check_approvals(&mut self, admins: usize) {
        let Approvals { needed, mut requests } = core::mem::take(&mut self.approvals);
        let by: BTreeSet<_> = requests.iter().map(|request| request.administrator).collect();
        let has_one_each = by.len() == requests.len() && requests.len() <= REQUESTS_MAX;
        requests.append(&mut self.requests.waiting);
        let votes: BTreeSet<_> =
            requests.iter().map(|it| (it.administrator, it.digest())).collect();
        let is_admin = |id| self.clients.get(id).is_some_and(RegisteredClient::is_admin);
        let needed = needed as usize;
        let sound = requests.iter().all(|AdminRequest { change, .. }| {
            let same = requests.iter().filter(|other| other.change == *change);
            same.filter(|other| approved_level(other).is_none()).count() < needed
        }) && has_one_each
            && votes.len() == requests.len()
            && votes.iter().all(|(id, _)| is_admin(id))
            && fit(&requests)
            && fit(self.requests.ended.iter().map(|it| &it.request))
            && (1..=admins.max(1)).contains(&needed);
        self.require(sound, || {
            format!("{needed} of {admins} administrators have to agree, and ask for {requests:?}")
        });
    }

    /// The index has exactly the names of files below its cursor.
    fn check_index(&mut self, view: &View<'_>) {
        let (mut due, mut found) = (0, 0);
        if let Some(cursor) = &self.indexed_below {
            for (directory, name, Dentry { ino, kind, cookie }) in view.dentries() {
                if kind != FileType::Directory && layout::dentry_key(directory, &name) < *cursor {
                    due += 1;
                    found +=
                        u64::from(view.size(&layout::named_key(ino, directory, cookie)) == Some(0));
                }
            }
        }
        let wrong = due - found + self.indexed.abs_diff(found);
        self.require(wrong == 0, || format!("{wrong} names differ from the index"));
        let confined = |client: &RegisteredClient| {
            client.rule.as_ref().is_some_and(|rule| rule.subtree.is_some())
        };
        let begun = self.indexed_below.is_some() || !self.clients.values().any(confined);
        self.require(begun, || "clients are confined but there is no index of names".into());
    }
}
