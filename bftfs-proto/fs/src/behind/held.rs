//! The files of one delegation, as the file service of this mount keeps them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Mono, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;

use crate::apply::query;
use crate::attributes::{Attributes, FileType, Ino, ROOT};
use crate::budget::execute_within;
use crate::call::Call;
use crate::errno::Errno;
use crate::layout::{
    self, BLOCK_BYTES, Dentry, Inode, REMOVED_BLOCKS_MAX, SUPERBLOCK_KEY, Superblock, table,
};
use crate::operation::{Operation, Outcome, SetAttributes};
use crate::rules::Admitted;
use crate::service::FileSystem;
use crate::sessions::delegation::{NUMBERS_AT_ONCE, new_top, swap_next_number};
use crate::sessions::home::FILES_MAX;
use crate::state::{Circumstances, Delegated, Reach};

use super::Submission;

/// There is only one session here.
const SESSION: SessionId = SessionId(1);
const CLIENT: ClientId = ClientId(0);
/// Files that are copied beside one that is needed: how many, how large, and how large together.
const GUESSES_MAX: usize = 64;
const GUESS_BYTES_MAX: u64 = 64 << 10;
const GUESSES_BYTES_MAX: u64 = 512 << 10;
/// The steps that the replicas take to remove a block: they count it, list it and remove it.
const BLOCK_STEPS: u64 = 3;

/// What came of executing a change here.
pub(super) struct Executed {
    /// EBUSY if it needs the replicas, ENOSPC if it needs more of the budget.
    pub(super) outcome: Outcome,
    /// The bytes that it took of the budget.
    pub(super) charge: u64,
    /// The steps that it took in the tree, and those for contents that only the replicas have.
    pub(super) steps: u64,
    /// The numbers that it gave to new files.
    pub(super) made: Range<u64>,
}

impl Executed {
    pub(super) fn failed(errno: Errno) -> Self {
        Self { outcome: Err(errno), charge: 0, steps: 0, made: 0..0 }
    }
}

/// What an operation needs that is not here.
pub(super) enum Missing {
    Nothing,
    /// The contents of a file, with the bytes that have still to be asked for.
    Contents(Ino, u64),
    /// A file that the replicas may free at any time.
    Unnamed,
}

/// A delegation that this mount holds.
#[derive(Debug)]
pub(super) struct Held {
    top: Ino,
    /// The directory that has it, and its name there.
    name: (Ino, Bytes),
    tree: Tree,
    /// It is being returned: nothing is executed here any more.
    pub(super) is_returning: bool,
    /// The replicas are asked whether it stands.
    pub(super) is_asking: bool,
    /// The position in the log after the last change.
    pub(super) until: u64,
    /// Operations that wait for one of these.
    pub(super) waiting: Vec<Submission>,
    /// Records are still being copied from the replicas.
    is_incomplete: bool,
    /// Files whose contents were not copied, with their bytes, and the sum of these.
    absent: BTreeMap<Ino, u64>,
    absent_bytes: u64,
    /// Those that are being copied, with whether an operation needs them.
    pub(super) copying: BTreeMap<Ino, bool>,
    /// The bytes that were copied, less those that programs have read since.
    pub(super) unread: u64,
    /// Whether an operation has needed contents before.
    has_missed: bool,
    /// Files that had no name at the grant.
    unnamed: BTreeSet<Ino>,
    /// The memory that the files take.
    bytes: u64,
    /// When it was granted or last used.
    pub(super) used: Mono,
    /// Before this, nobody else can have wanted it.
    pub(super) settled: Mono,
    /// The last request that this mount had sent when it learned of the grant.
    pub(super) last_early: u64,
}

impl Held {
    /// A new directory, which is empty.
    pub(super) fn new(attributes: &Attributes, name: (Ino, Bytes)) -> Self {
        let inode = new_top(attributes, name.0);
        let mut held = Self::again(attributes.ino, attributes.ino.0 + 1, name);
        layout::store(&mut held.tree, &layout::inode_key(attributes.ino), &inode);
        held.is_incomplete = false;
        held
    }

    /// An existing directory. Its records must be copied.
    pub(super) fn again(top: Ino, next: u64, name: (Ino, Bytes)) -> Self {
        let mut tree = Tree::new();
        // There is no room here but that of the budget.
        let service = FileSystem::new(0, 0);
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, 2);
        swap_next_number(&mut tree, next);
        Self {
            top,
            name,
            tree,
            is_returning: false,
            is_asking: false,
            until: 0,
            waiting: Vec::new(),
            is_incomplete: true,
            absent: BTreeMap::new(),
            absent_bytes: 0,
            copying: BTreeMap::new(),
            unread: 0,
            has_missed: false,
            unnamed: BTreeSet::new(),
            bytes: 0,
            used: Mono(0),
            settled: Mono(0),
            last_early: 0,
        }
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Adds records that were copied.
    pub(super) fn insert(&mut self, records: Vec<(Vec<u8>, Vec<u8>)>) {
        for (key, value) in records {
            self.tree.insert(&key, value);
        }
    }

    /// The records of all files are here, or the contents of one.
    pub(super) fn is_here(&mut self, of: Option<Ino>) {
        match of {
            Some(ino) => self.forget_absent(ino),
            None => self.count_files(),
        }
        self.weigh();
    }

    fn count_files(&mut self) {
        let (mut files, mut bytes) = (0, 0);
        for (key, record) in self.tree.prefix(&[table::INODE]) {
            let ino = Ino(layout::number_of(key).expect("an inode's key has a number"));
            let inode: Inode = layout::decode(record);
            if ino != ROOT {
                (files, bytes) = (files + 1, bytes + inode.held);
            }
            if inode.nlink == 0 {
                self.unnamed.insert(ino);
            }
            if inode.kind == FileType::Regular && inode.held > 0 {
                self.absent.insert(ino, inode.held);
                self.absent_bytes += inode.held;
            }
        }
        let superblock = Superblock::of(&self.tree);
        let (used_inodes, used_bytes) = (superblock.used_inodes + files, bytes);
        let superblock = Superblock { used_inodes, used_bytes, ..superblock };
        layout::store(&mut self.tree, SUPERBLOCK_KEY, &superblock);
        self.is_incomplete = false;
    }

    fn inode(&self, ino: Ino) -> Option<Inode> {
        layout::load(&self.tree, &layout::inode_key(ino))
    }

    fn named(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        let dentry: Option<Dentry> = layout::load(&self.tree, &layout::dentry_key(parent, name));
        dentry.map(|dentry| dentry.ino)
    }

    fn forget_absent(&mut self, ino: Ino) {
        self.absent_bytes -= self.absent.remove(&ino).unwrap_or(0);
    }

    /// The files without contents here that an operation may remove, each with the most blocks
    /// that the replicas would remove at once.
    fn removes_absent(&self, operation: &Operation) -> Vec<(Ino, u64)> {
        let removed = if let Operation::Unlink { parent, name, .. }
        | Operation::Rename { new_parent: parent, new_name: name, .. } = operation
        {
            self.named(*parent, name).into_iter().collect()
        } else if let Operation::Release { inos } = operation {
            inos.clone()
        } else {
            Vec::new()
        };
        let with_blocks = |ino| {
            let bytes = *self.absent.get(&ino)?;
            let blocks = self.inode(ino)?.size.div_ceil(BLOCK_BYTES as u64);
            Some((ino, blocks.min(bytes).min(REMOVED_BLOCKS_MAX as u64)))
        };
        removed.into_iter().filter_map(with_blocks).collect()
    }

    pub(super) fn absent_bytes_of(&self, ino: Ino) -> u64 {
        self.absent.get(&ino).copied().unwrap_or(0)
    }

    pub(super) fn lacks_contents_of(&self, ino: Ino) -> bool {
        self.absent.contains_key(&ino)
    }

    /// An operation needs the contents of a file. From the second time on, returns the small files
    /// after it to copy as well: a program that changes several often changes all.
    pub(super) fn guess_after(&mut self, needed: Ino) -> Vec<Ino> {
        if !core::mem::replace(&mut self.has_missed, true) || self.copying.len() > GUESSES_MAX {
            return Vec::new();
        }
        let all = self.absent.range(needed..).chain(self.absent.range(..needed));
        let is_new = |ino| !self.copying.contains_key(ino) && !self.unnamed.contains(ino);
        let small = all.filter(|(ino, bytes)| **bytes <= GUESS_BYTES_MAX && is_new(*ino));
        let mut left = GUESSES_BYTES_MAX;
        let fits = |(ino, bytes): (&Ino, &u64)| {
            left = left.checked_sub(*bytes)?;
            Some(*ino)
        };
        small.map_while(fits).take(GUESSES_MAX).collect()
    }

    /// Whether an operation uses contents that were not copied.
    pub(super) fn missing(&self, operation: &Operation) -> Missing {
        // A release is never refused.
        if !self.unnamed.is_empty() && !matches!(operation, Operation::Release { .. }) {
            let files = operation.clone().files().unwrap_or_default();
            if files.iter().any(|ino| self.unnamed.contains(ino)) {
                return Missing::Unnamed;
            }
        }
        if self.absent.is_empty() {
            return Missing::Nothing;
        }
        let used = if let Operation::Copy { ino, target, .. } = operation {
            [Some(*ino), Some(*target)]
        } else if let Operation::Create { parent, name, truncate: true, .. } = operation {
            [self.named(*parent, name), None]
        } else if let Operation::Read { ino, .. }
        | Operation::Write { ino, .. }
        | Operation::WriteBack { ino, .. }
        | Operation::Seek { ino, .. }
        | Operation::Allocate { ino, .. }
        | Operation::Open { ino, truncate: true, .. }
        | Operation::Setattr { ino, set: SetAttributes { size: Some(_), .. }, .. } =
            operation
        {
            [Some(*ino), None]
        } else {
            [None, None]
        };
        match used.into_iter().flatten().find_map(|ino| self.absent.get_key_value(&ino)) {
            Some((ino, _)) if self.copying.contains_key(ino) => Missing::Contents(*ino, 0),
            Some((ino, bytes)) => Missing::Contents(*ino, *bytes),
            None => Missing::Nothing,
        }
    }

    pub(super) fn top(&self) -> Ino {
        self.top
    }

    pub(super) fn name(&self) -> &Bytes {
        &self.name.1
    }

    pub(super) fn is_named(&self, parent: Ino, name: &Bytes) -> bool {
        (self.name.0, &self.name.1) == (parent, name)
    }

    /// Whether it has so few files that it could be granted again.
    pub(super) fn is_small(&self) -> bool {
        Superblock::of(&self.tree).used_inodes < FILES_MAX as u64
    }

    /// The memory that the files take.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn weigh(&mut self) {
        let contents = Superblock::of(&self.tree).used_bytes.saturating_sub(self.absent_bytes);
        self.bytes = contents + self.tree.memory();
    }

    /// Its files, and those of them whose contents are only at the replicas.
    pub(super) fn files(&self) -> (&Tree, impl Fn(Ino) -> bool) {
        (&self.tree, |ino| self.absent.contains_key(&ino))
    }

    fn admit(&self, last: Ino, call: Call) -> Result<Admitted, Errno> {
        // Nobody caches what is read here.
        self.tree.objects();
        Admitted::by_holder(call, Reach::Delegated(Delegated::numbers(self.top, last)))
    }

    /// The answer to an operation that changes nothing, if its files are here.
    pub(super) fn read(&self, last: Ino, call: &Call, time: Wall) -> Option<Outcome> {
        if !call.operation.effect().allows_fast_read() {
            return None;
        }
        let context = Context { client: CLIENT, session: SESSION, time, seq: Seq(0) };
        query(&self.tree, &context, self.admit(last, call.clone()).ok()?)
    }

    /// Executes a change with this charge, for which so much of the budget is left.
    pub(super) fn change(
        &mut self,
        last: Ino,
        call: Call,
        time: Wall,
        budget: (u64, u64),
    ) -> Executed {
        let next = Superblock::of(&self.tree).next_number;
        if next + NUMBERS_AT_ONCE > last.0 {
            return Executed::failed(Errno::EBUSY);
        }
        let circumstances = Circumstances {
            client: CLIENT,
            session: SESSION,
            now: time.into(),
            seq: Seq(0),
            founders: 1,
        };
        let (removed, before) = (self.removes_absent(&call.operation), self.tree.steps());
        let admitted = match self.admit(last, call) {
            Ok(admitted) => admitted,
            Err(errno) => return Executed::failed(errno),
        };
        let (outcome, charge) =
            execute_within(&mut self.tree, &circumstances, admitted, budget, &mut Vec::new());
        let mut steps = self.tree.steps() - before;
        for (ino, blocks) in removed {
            if self.inode(ino).is_none() {
                steps += blocks * BLOCK_STEPS;
                self.forget_absent(ino);
            }
        }
        // A whiteout may have raised the quota.
        let superblock = Superblock::of(&self.tree);
        if superblock.capacity_bytes > 0 {
            let superblock = Superblock { capacity_bytes: 0, capacity_inodes: 0, ..superblock };
            layout::store(&mut self.tree, SUPERBLOCK_KEY, &superblock);
        }
        self.weigh();
        Executed { outcome, charge, steps, made: next..superblock.next_number }
    }
}
