//! Access to the state within one operation.

use alloc::vec::Vec;

use bftfs_proto::service::Nudge;
use bftfs_proto::types::{ClientId, Seq, SessionId};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, Ino, Time};
use crate::call::Credentials;
use crate::errno::Errno;
use crate::layout::{self, Inode, SUPERBLOCK_KEY, Superblock};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{Balance, OPERATION_STEPS_MAX, Rule};

/// A limit, or a small one in the package `bftfs-fs-small`, whose tests must reach it.
pub const fn limit<T: Copy>(usual: T, small: T) -> T {
    if matches!(env!("CARGO_PKG_NAME").as_bytes(), b"bftfs-fs-small") { small } else { usual }
}

/// Who has an operation executed, and when.
#[derive(Clone, Copy, Debug)]
pub struct Circumstances {
    /// The client that asks.
    pub client: ClientId,
    /// Its session.
    pub session: SessionId,
    /// The agreed time.
    pub now: Time,
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The number of replicas with which the cluster was made.
    pub founders: usize,
}

/// The files that an operation can use. Others are refused with EBUSY.
///
/// It has no `==`, with which a new variant would skip checks such as retention in silence.
#[derive(Clone, Copy, Debug)]
pub enum Reach {
    /// All that are not delegated.
    Shared,
    /// Those of one delegation.
    Delegated(Delegated),
}

impl Reach {
    pub(crate) const fn is_shared(self) -> bool {
        match self {
            Self::Shared => true,
            Self::Delegated(_) => false,
        }
    }

    /// Whether it can have retained files. No delegated directory has any.
    pub(crate) const fn has_retention(self) -> bool {
        match self {
            Self::Shared => true,
            Self::Delegated(delegated) => delegated.file_time.is_some(),
        }
    }

    /// Whether a holder executes the operation, or has done so. A dry run reaches all numbers.
    const fn is_of_holder(self) -> bool {
        match self {
            Self::Shared => false,
            Self::Delegated(delegated) => delegated.last.0 != u64::MAX,
        }
    }
}

/// The files of a delegation, and what an operation may do with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delegated {
    /// The first number.
    pub(crate) top: Ino,
    pub(crate) last: Ino,
    /// Other sessions may have files open that were made before this.
    pub(crate) since: Time,
    /// The bytes and inodes of the holder's budget that the operation may take, whatever the quota
    /// is.
    pub(crate) room: Option<(u64, u64)>,
    /// The agreed time, if the replicas execute the log of a file that is delegated by itself.
    pub(crate) file_time: Option<Time>,
}

impl Delegated {
    /// These numbers, without a budget.
    pub fn numbers(top: Ino, last: Ino) -> Self {
        Self { top, last, since: Time::default(), room: None, file_time: None }
    }
}

/// What a reader knows of its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub(crate) number: u64,
    pub(crate) time: Time,
    /// The index of names was complete. Otherwise nothing tells what a confined client may see.
    pub(crate) is_indexed: bool,
}

/// Reads the state on behalf of a caller.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) who: &'a Credentials,
    pub(crate) rule: &'a Rule,
    pub(crate) session: SessionId,
    pub(crate) reach: Reach,
    /// The snapshot that it reads, or none for the live files.
    pub(crate) at: Option<Moment>,
    /// The client and the agreed time, if the operation is ordered.
    pub(crate) order: Option<(ClientId, Time)>,
    /// What is left of the reservation that pays for this change, if one does.
    pub(crate) balance: Option<&'a Balance>,
    /// Only the digest of a long answer is needed.
    pub(crate) is_for_digest: bool,
}

/// Changes the state on behalf of a caller, within one operation.
///
/// A method that can fail does so before it changes anything.
pub(crate) struct Writer<'a> {
    pub(crate) tree: &'a mut Tree,
    pub(crate) who: &'a Credentials,
    pub(crate) now: Time,
    /// The sequence number of the batch.
    pub(crate) seq: Seq,
    pub(crate) session: SessionId,
    pub(crate) client: ClientId,
    pub(crate) reach: Reach,
    /// The rule of the client.
    pub(crate) rule: &'a Rule,
    /// The number of replicas with which the cluster was made.
    pub(crate) founders: usize,
    /// Blocks and attributes that this operation may still remove. The following operations remove
    /// the rest.
    pub(crate) removals: usize,
    /// The steps of the tree at the start of the operation.
    pub(crate) began: u64,
    /// What is left of the reservation that pays for this change, if one does.
    pub(crate) balance: Option<Balance>,
    /// The number of the newest snapshot.
    pub(crate) newest: Option<u64>,
    /// Sessions to nudge because they got a lock that they waited for.
    pub(crate) nudges: &'a mut Vec<Nudge>,
}

impl Reader<'_> {
    pub(crate) fn superblock(&self) -> Superblock {
        Superblock::of(self.tree)
    }

    /// Gives the answer the version of the whole state, and keeps it out of caches.
    pub(crate) fn note_unversioned(&self) {
        self.tree.uncounted(|| self.superblock());
    }

    /// Reads an inode that a client named.
    pub(crate) fn inode(&self, ino: Ino) -> Result<Inode, Errno> {
        self.note(objects::file(ino));
        self.load(ino)
    }

    /// Reads an inode only for what [`objects::rights`] covers.
    pub(crate) fn rights(&self, ino: Ino) -> Result<Inode, Errno> {
        self.note(objects::rights(ino));
        self.load(ino)
    }

    /// All code reads inodes through this method, so that it records the versions of everything
    /// that an operation reads. A missing inode has no version.
    fn load(&self, ino: Ino) -> Result<Inode, Errno> {
        if let Some(at) = self.at {
            // Updates of atime keep no past record. No path leads to a file without names.
            let inode = self.entry(&layout::inode_key(ino)).map(layout::decode::<Inode>);
            let inode = inode.filter(|inode| inode.nlink > 0).ok_or(Errno::ESTALE)?;
            return Ok(Inode { atime: at.time, ..inode });
        }
        self.check_reach(ino)?;
        let inode: Option<Inode> = layout::load(self.tree, &layout::inode_key(ino));
        let inode = inode.filter(|inode| !self.is_erased_while_open(ino, inode));
        self.tree.note_version(inode.as_ref().map_or(u64::MAX, Inode::version));
        inode.ok_or(Errno::ESTALE)
    }

    /// The attributes of an inode that was read.
    pub(crate) fn attributes(&self, ino: Ino, inode: &Inode) -> Attributes {
        self.note(objects::atime(ino));
        inode.attributes(ino)
    }
}

impl Writer<'_> {
    /// Whether a rule holds that holders do not know. A log keeps the old one, so that the replicas
    /// compute what its holder has computed.
    pub(crate) fn has_outside_logs(&self, feature: Feature) -> bool {
        !self.reach.is_of_holder() && has(self.tree, feature)
    }

    /// Whether this operation did so much that it leaves deferrable work to the following ones.
    pub(crate) fn is_spent(&self) -> bool {
        self.tree.steps() - self.began > OPERATION_STEPS_MAX / 2
    }

    /// Whether this operation may continue to remove garbage.
    pub(crate) fn may_remove(&mut self) -> bool {
        if self.is_spent() {
            self.removals = 0;
        }
        self.removals > 0
    }

    /// The time by which retention goes. A holder chooses that of the inode, but never this.
    pub(crate) fn agreed_time(&self) -> Time {
        match self.reach {
            Reach::Shared => self.now,
            Reach::Delegated(delegated) => delegated.file_time.unwrap_or(self.now),
        }
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        let &Self { who, rule, session, reach, .. } = self;
        let order = Some((self.client, self.agreed_time()));
        Reader {
            tree: self.tree,
            who,
            rule,
            session,
            reach,
            at: None,
            order,
            balance: self.balance.as_ref(),
            is_for_digest: false,
        }
    }

    pub(crate) fn save(&mut self, ino: Ino, inode: &Inode) {
        self.tree.note_changed(objects::rights(ino).0);
        self.save_contents(ino, inode);
    }

    /// Saves an inode of which nothing changed that [`objects::rights`] covers.
    pub(crate) fn save_contents(&mut self, ino: Ino, inode: &Inode) {
        self.tree.note_changed(objects::file(ino).0);
        self.set_record(&layout::inode_key(ino), inode);
    }

    /// Changes an existing inode.
    pub(crate) fn edit(&mut self, ino: Ino, change: impl FnOnce(&mut Inode)) {
        let mut inode = self.reader().inode(ino).expect("the inode was seen by this operation");
        change(&mut inode);
        self.save(ino, &inode);
    }

    pub(crate) fn edit_superblock(&mut self, change: impl FnOnce(&mut Superblock)) {
        let mut superblock = self.reader().superblock();
        change(&mut superblock);
        layout::store(self.tree, SUPERBLOCK_KEY, &superblock);
    }

    /// Takes an inode and bytes from the quota, for a file in the home of `parent`, or in none.
    /// Returns a number that no inode or fork ever had.
    pub(crate) fn allocate(&mut self, parent: Option<Ino>, bytes: u64) -> Ino {
        let at_home = parent.and_then(|parent| self.number_at_home(parent));
        let mut ino = Ino(0);
        self.edit_superblock(|superblock| {
            ino = at_home.unwrap_or(Ino(superblock.next_number));
            superblock.next_number += u64::from(at_home.is_none());
            superblock.used_inodes += 1;
            superblock.used_bytes += bytes;
        });
        self.begin_inode(ino);
        ino
    }
}
