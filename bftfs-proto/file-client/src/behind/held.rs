//! The files of one delegation, as the file service of this mount keeps them.

mod dropping;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::{
    Admitted, BLOCK_BYTES, Circumstances, Delegated, DelegatedRecord, Dentry, FileLocks, Inode,
    NUMBERS_AT_ONCE, REMOVED_BLOCKS_MAX, Ranges, Reach, SUPERBLOCK_KEY, Slot, Superblock,
    continuation, execute, execute_within, layout, marked_file, new_top, query, ranges,
    swap_next_number, table,
};
use bftfs_fs::{
    Allocation, Attributes, COPY_BYTES_MAX, Call, Errno, FileGrant, FileSystem, FileType, Ino,
    Operation, Outcome, READ_BYTES_MAX, ROOT, Rule, Time,
};
use bftfs_proto::level::Feature;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Mono, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;

use super::Submission;
use super::absent::{ALL, Absent};
use super::custody::CALLS;
use super::new_files::NewFile;
use super::recency::{Recency, Usage};

/// There is only one session here.
pub(super) const SESSION: SessionId = SessionId(1);
const CLIENT: ClientId = ClientId(0);
/// The steps that the replicas take to remove a block: they count it, list it and remove it.
const BLOCK_STEPS: u64 = 3;

fn circumstances(time: Wall) -> Circumstances {
    Circumstances { client: CLIENT, session: SESSION, now: time.into(), seq: Seq(0), founders: 1 }
}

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
    /// The blocks of a file with these indexes.
    Blocks(Ino, Range<u64>),
    /// A file that the replicas may free at any time.
    Unnamed,
}

/// A delegation that this mount holds.
#[derive(Debug)]
pub(super) struct Held {
    /// The numbers of its files.
    pub(super) ranges: Ranges,
    /// It is that of one new file.
    pub(super) file: Option<NewFile>,
    /// The directory that has it, and its name there.
    name: (Ino, Bytes),
    /// The rule under which it was granted.
    rule: Rule,
    tree: Tree,
    /// It is being returned: nothing is executed here any more.
    pub(super) is_returning: bool,
    /// The replicas are asked whether it stands.
    pub(super) is_asking: bool,
    /// An agreed time at which it stood. No change that the replicas have confirmed is later, and
    /// any that others make is.
    pub(super) stood_at: Time,
    /// The position in the log after the last change.
    pub(super) until: u64,
    /// Operations that wait for one of these.
    pub(super) waiting: Vec<Submission>,
    /// Records are still being copied from the replicas.
    is_incomplete: bool,
    pub(super) absent: Absent,
    recency: Recency,
    /// No block of a file of this size is dropped.
    pub(super) small_file_bytes: u64,
    /// The bytes that were copied, less those that programs have read since.
    pub(super) unread: u64,
    /// The changes that were made in it.
    pub(super) changes: u64,
    /// After so many more locks and unlocks at the replicas, the mount asks for their custody.
    pub(super) locks_to_custody: u32,
    /// Files that had no name at the grant.
    unnamed: BTreeSet<Ino>,
    /// Regular files with a name in a directory that is not among these.
    named_outside: BTreeSet<Ino>,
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
    pub(super) fn new(attributes: &Attributes, last: Ino, name: (Ino, Bytes)) -> Self {
        let inode = new_top(attributes, name.0);
        let ranges = Ranges(Vec::from([(attributes.ino, last)]));
        let mut held = Self::again(ranges, attributes.ino.0 + 1, name, Rule::default());
        layout::store(&mut held.tree, &layout::inode_key(attributes.ino), &inode);
        (held.is_incomplete, held.stood_at) = (false, attributes.ctime);
        held
    }

    /// A new file.
    pub(super) fn of_file(grant: &FileGrant, name: (Ino, Bytes), now: Mono) -> Self {
        let Attributes { ino, ctime, .. } = grant.attributes;
        // It takes numbers only for forks, which need not be those of the replicas.
        let (ranges, next) = (Ranges(Vec::from([(ino, ino)])), ino.0 + 1);
        let mut held = Self::again(ranges, next, name, grant.rule.clone());
        grant.store(&mut held.tree, (held.name.0, &held.name.1));
        (held.is_incomplete, held.stood_at) = (false, ctime);
        held.file = Some(NewFile::new(grant, now));
        held
    }

    /// An existing directory. Its records must be copied.
    pub(super) fn again(ranges: Ranges, next: u64, name: (Ino, Bytes), rule: Rule) -> Self {
        let mut tree = Tree::new();
        // There is no room here but that of the budget.
        let service = FileSystem::new(0, 0);
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, Feature::BlockEdits.level());
        swap_next_number(&mut tree, next);
        ranges.store(&mut tree);
        Self {
            ranges,
            file: None,
            name,
            rule,
            tree,
            is_returning: false,
            is_asking: false,
            stood_at: Time::default(),
            until: 0,
            waiting: Vec::new(),
            is_incomplete: true,
            absent: Absent::default(),
            recency: Recency::default(),
            small_file_bytes: u64::MAX,
            unread: 0,
            changes: 0,
            locks_to_custody: CALLS,
            unnamed: BTreeSet::new(),
            named_outside: BTreeSet::new(),
            bytes: 0,
            used: Mono(0),
            settled: Mono(0),
            last_early: 0,
        }
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Adds records that were copied. With `is_last`, those of all files are here.
    pub(super) fn insert(&mut self, records: Vec<DelegatedRecord>, is_last: bool) {
        for (key, value) in records {
            self.tree.insert(&key, value);
        }
        if is_last {
            self.count_files();
            // A confined client knows its root by another number.
            let key = layout::inode_key(self.top());
            if let Some(mut top) = self.inode(self.top()) {
                top.parent = self.name.0;
                layout::store(&mut self.tree, &key, &top);
            }
        }
        self.weigh();
    }

    /// Adds the blocks of a file that were asked for, as far as an answer has them. Returns the
    /// indexes of the rest.
    pub(super) fn insert_blocks(
        &mut self,
        ino: Ino,
        asked: Range<u64>,
        records: Vec<DelegatedRecord>,
    ) -> Range<u64> {
        let index = |key: &[u8]| layout::split_two(key).map(|(_, index)| index);
        let end = continuation(&records).and_then(|key| index(&key)).map_or(asked.end, |it| it + 1);
        let blocks = records.into_iter().filter_map(|(key, block)| Some((index(&key)?, block)));
        self.fill(ino, &(asked.start..end), blocks);
        end..asked.end
    }

    /// Adds those of the blocks that are absent. The replicas have no others in this range.
    pub(super) fn fill(
        &mut self,
        ino: Ino,
        range: &Range<u64>,
        blocks: impl Iterator<Item = (u64, Vec<u8>)>,
    ) {
        let Some(inode) = self.inode(ino) else { return };
        let mut bytes = 0;
        for (index, block) in blocks {
            if self.absent.lacks(ino, &(index..index + 1)) {
                bytes += block.len() as u64;
                self.tree.insert(&layout::block_key(inode.fork, index), block);
                if inode.size > self.small_file_bytes {
                    self.recency.note((ino, index), Usage::Needed, 0);
                }
            }
        }
        self.absent.arrived(ino, range, bytes);
        self.weigh();
    }

    fn count_files(&mut self) {
        let (mut files, mut bytes, mut names) = (0, 0, BTreeMap::<Ino, u32>::new());
        for (_, slot) in self.tree.prefix(&[table::SLOT]) {
            *names.entry(layout::decode::<Slot>(slot).ino).or_default() += 1;
        }
        for (key, record) in self.tree.prefix(&[table::INODE]) {
            let ino = Ino(layout::number_of(key).expect("an inode's key has a number"));
            let inode: Inode = layout::decode(record);
            if ino != ROOT {
                (files, bytes) = (files + 1, bytes + inode.held);
            }
            if inode.kind == FileType::Regular {
                self.absent.add(ino, inode.size, inode.held);
                if names.get(&ino).copied().unwrap_or(0) < inode.nlink {
                    self.named_outside.insert(ino);
                }
            }
            if inode.nlink == 0 {
                self.unnamed.insert(ino);
            }
        }
        let superblock = Superblock::of(&self.tree);
        let (used_inodes, used_bytes) = (superblock.used_inodes + files, bytes);
        let superblock = Superblock { used_inodes, used_bytes, ..superblock };
        layout::store(&mut self.tree, SUPERBLOCK_KEY, &superblock);
        self.is_incomplete = false;
    }

    pub(super) fn is_named_outside(&self, ino: Ino) -> bool {
        self.named_outside.contains(&ino)
    }

    pub(super) fn inode(&self, ino: Ino) -> Option<Inode> {
        layout::load(&self.tree, &layout::inode_key(ino))
    }

    fn named(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        let dentry: Option<Dentry> = layout::load(&self.tree, &layout::dentry_key(parent, name));
        dentry.map(|dentry| dentry.ino)
    }

    /// The file of another range that an operation looks up, if it does.
    pub(super) fn leads_outside(&self, operation: &Operation) -> Option<Ino> {
        let Operation::Lookup { parent, name } = operation else { return None };
        self.named(*parent, name).filter(|ino| !self.ranges.contains(*ino))
    }

    /// The files that an operation may remove, each with the most absent blocks that the replicas
    /// would remove at once.
    fn removes(&self, operation: &Operation) -> Vec<(Ino, u64)> {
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
            let Some(bytes) = self.absent.bytes_of(ino) else { return Some((ino, 0)) };
            let blocks = self.inode(ino)?.size.div_ceil(BLOCK_BYTES as u64);
            Some((ino, blocks.min(bytes).min(REMOVED_BLOCKS_MAX as u64)))
        };
        removed.into_iter().filter_map(with_blocks).collect()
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
        let mut used = self.blocks_of(operation).into_iter().flatten();
        let lacking = used.find(|(ino, blocks)| {
            self.absent.lacks(*ino, blocks) && !self.do_marks_suffice(operation, *ino)
        });
        lacking.map_or(Missing::Nothing, |(ino, blocks)| Missing::Blocks(ino, blocks))
    }

    /// An operation has all that it needs. Prefetch learns from that.
    pub(super) fn note_use(&mut self, operation: &Operation) {
        if let Operation::Read { .. } = operation
            && let [Some((ino, blocks)), _] = self.blocks_of(operation)
        {
            self.recency.read(ino, &blocks);
        }
        if let Operation::Lookup { parent, .. } = *operation {
            self.absent.directory = Some(parent);
        } else if !self.absent.is_empty() {
            let used = self.blocks_of(operation).into_iter().flatten();
            used.for_each(|(ino, _)| self.absent.allowance.used(ino));
        }
    }

    /// The blocks that an operation reads, changes or counts.
    fn blocks_of(&self, operation: &Operation) -> [Option<(Ino, Range<u64>)>; 2] {
        let size = |ino| self.inode(ino).map_or(0, |inode| inode.size);
        let span = |offset: u64, length: u64| {
            let end = offset.saturating_add(length).div_ceil(BLOCK_BYTES as u64);
            if length == 0 { 0..0 } else { layout::place(offset).0..end }
        };
        let used = if let Operation::Read { ino, offset, length, .. } = *operation {
            Some((ino, span(offset, length.min(READ_BYTES_MAX).into())))
        } else if let Operation::Write { ino, offset, append, ref data } = *operation {
            Some((ino, span(if append { size(ino) } else { offset }, data.len() as u64)))
        } else if let Operation::WriteBack { ino, offset, ref runs, .. } = *operation {
            let lengths =
                runs.iter().map(|&(before, length)| u64::from(before) + u64::from(length));
            Some((ino, span(offset, lengths.fold(0, u64::saturating_add))))
        } else if let Operation::Setattr { ino, set, .. } = *operation {
            set.size.is_some_and(|new| new < size(ino)).then_some((ino, ALL))
        } else if let Operation::Create { parent, ref name, truncate: true, .. } = *operation {
            self.named(parent, name).map(|ino| (ino, ALL))
        } else if let Operation::Copy { ino, offset, target, target_offset, length, .. } =
            *operation
        {
            let [read, written] =
                [offset, target_offset].map(|at| span(at, length.min(COPY_BYTES_MAX)));
            // A large file that was never here is better copied at the replicas.
            let was_here = self.absent.bytes_of(ino).is_none() || self.absent.is_marked(ino);
            return [Some((ino, if was_here { read } else { ALL })), Some((target, written))];
        } else if let Operation::Seek { ino, .. }
        | Operation::Allocate {
            ino,
            how: Allocation::Punch | Allocation::Zero { .. },
            ..
        }
        | Operation::Open { ino, truncate: true, .. } = *operation
        {
            Some((ino, ALL))
        } else {
            None
        };
        [used, None]
    }

    pub(super) fn top(&self) -> Ino {
        self.ranges.top()
    }

    /// The number by which it is recalled and returned.
    pub(super) fn number(&self) -> Ino {
        if self.file.is_some() { marked_file(self.top()) } else { self.top() }
    }

    /// The directory of a file that is delegated by itself.
    pub(super) fn directory_of_file(&self) -> Option<Ino> {
        self.file.as_ref().map(|_| self.name.0)
    }

    pub(super) fn name(&self) -> &Bytes {
        &self.name.1
    }

    pub(super) fn is_named(&self, parent: Ino, name: &Bytes) -> bool {
        (self.name.0, &self.name.1) == (parent, name)
    }

    /// The memory that the files take.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn weigh(&mut self) {
        let contents = Superblock::of(&self.tree).used_bytes.saturating_sub(self.absent.bytes());
        self.bytes = contents + self.tree.memory();
    }

    /// Its files.
    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    fn admit(&self, last: Ino, call: Call) -> Result<Admitted, Errno> {
        // Nobody caches what is read here.
        self.tree.objects();
        Admitted::by_holder(
            call,
            Reach::Delegated(Delegated::numbers(self.top(), last)),
            &self.rule,
        )
    }

    /// The answer to an operation that changes nothing, if its files are here.
    pub(super) fn read(&self, last: Ino, call: &Call, time: Wall) -> Option<Outcome> {
        if !call.operation.effect().allows_fast_read() {
            return None;
        }
        let context = Context { client: CLIENT, session: SESSION, time, seq: Seq(0) };
        match self.admit(last, call.clone()) {
            Ok(admitted) => query(&self.tree, &context, admitted),
            Err(errno) => Some(Err(errno)),
        }
    }

    /// Executes an operation on these locks of one of its files.
    pub(super) fn lock(
        &mut self,
        last: Ino,
        call: Call,
        (ino, locks): (Ino, &mut FileLocks),
    ) -> Outcome {
        let mut admitted = self.admit(last, call)?;
        admitted.sweeps = false;
        locks.lend(&mut self.tree, (ino, SESSION), |tree| {
            execute(tree, &circumstances(Wall(0)), admitted, &mut Vec::new())
        })
    }

    /// Executes a change with this charge, for which so much of the budget is left. `until` is
    /// the position in the log after it.
    pub(super) fn change(
        &mut self,
        last: Ino,
        call: Call,
        time: Wall,
        budget: (u64, u64),
        until: u64,
    ) -> Executed {
        let next = Superblock::of(&self.tree).next_number;
        if self.file.is_none() && next + NUMBERS_AT_ONCE > ranges::end(&self.tree, last, next) {
            return Executed::failed(Errno::EBUSY);
        }
        let circumstances = circumstances(time);
        let edit = self.edit_of(&call.operation);
        let (removed, before) = (self.removes(&call.operation), self.tree.steps());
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
                self.absent.remove(ino);
                self.recency.remove_file(ino);
            }
        }
        if let Some(edit) = edit.filter(|_| outcome.is_ok()) {
            self.note_edit(edit, until);
        }
        // A whiteout may have raised the quota.
        let superblock = Superblock::of(&self.tree);
        if superblock.capacity_bytes > 0 {
            let superblock = Superblock { capacity_bytes: 0, capacity_inodes: 0, ..superblock };
            layout::store(&mut self.tree, SUPERBLOCK_KEY, &superblock);
        }
        self.weigh();
        let end = if self.file.is_some() { next } else { superblock.next_number };
        Executed { outcome, charge, steps, made: next..end }
    }
}
