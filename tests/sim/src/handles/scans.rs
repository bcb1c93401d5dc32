//! Programs that scan a tree and read a file in sequence, so that their mounts prefetch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bftfs_fs::{FileType, Ino, ROOT, Time, Touch};

use crate::coverage::Case;

use super::process::{File, Process, Returns};
use super::troubles::SECOND;

/// The records in one read of the long file, 32 KiB. The first is the number of the read.
const STEP_RECORDS: u32 = 4096;
const STEPS: u32 = 12;
/// The small files of each directory.
const FILES: usize = 4;
/// How far a mount reads ahead at the start of a file: two pieces of 64 KiB.
const AHEAD_BYTES_MAX: u64 = 128 << 10;
/// By how much a faulty primary can skew the times of files (`docs/threat-model.md`).
const REDATED_NANOS_MAX: u64 = 12 * SECOND;

/// A tree that is only read with `O_NOATIME`.
pub(super) struct Scans {
    top: Ino,
    long: Ino,
    /// A directory beside it that nobody uses, and the mount that has made it.
    private: (usize, Ino),
    /// What the second record of each small file may be: from the last one that was synced to the
    /// last one that was written. The first is its inode number.
    versions: RefCell<BTreeMap<Ino, RangeInclusive<u64>>>,
    atimes: Vec<(Ino, Time)>,
    /// Where the furthest read of the long file has ended, by mount.
    reached: RefCell<BTreeMap<usize, u64>>,
    /// The small files that the programs of each mount have opened.
    opened: RefCell<BTreeSet<(usize, Ino)>>,
}

impl Scans {
    /// Makes the tree.
    pub(super) async fn new(me: &Process<'_>) -> Returns<Self> {
        let top = me.mkdir(ROOT, me.new_name()).await?;
        let (mut versions, mut atimes) = (BTreeMap::new(), Vec::new());
        for _ in 0..3 {
            let directory = me.mkdir(top, me.new_name()).await?;
            for _ in 0..FILES {
                let file = me.create(directory, me.new_name()).await?;
                me.write(file, None, file.ino.0, false).await?;
                me.write(file, None, 0, false).await?;
                versions.insert(file.ino, 0..=0);
            }
            atimes.push((directory, me.stat(directory).await?.atime));
        }
        let long = me.create(top, me.new_name()).await?;
        for step in 0..=STEPS {
            me.write(long, Some(step * STEP_RECORDS), step.into(), step == STEPS).await?;
        }
        for ino in versions.keys().copied().chain([long.ino]) {
            atimes.push((ino, me.stat(ino).await?.atime));
        }
        let private = (me.mount, me.mkdir(ROOT, me.new_name()).await?);
        let (versions, (reached, opened)) = (RefCell::new(versions), Default::default());
        Ok(Self { top, long: long.ino, private, versions, atimes, reached, opened })
    }

    pub(super) async fn work(&self, me: &Process<'_>) -> Returns {
        match me.draw(0..4) {
            0 => self.stream(me).await,
            1 => self.rewrite(me).await,
            _ => self.scan(me).await,
        }
    }

    async fn rewrite(&self, me: &Process<'_>) -> Returns {
        let files: Vec<Ino> = self.versions.borrow().keys().copied().collect();
        let file = me.open(me.pick(&files), true).await?;
        let (old, newest) = self.versions.borrow()[&file.ino].clone().into_inner();
        // Otherwise an earlier write may still take effect.
        if old == newest {
            self.versions.borrow_mut().insert(file.ino, old..=old + 1);
            me.write(file, Some(1), old + 1, true).await?;
            self.versions.borrow_mut().insert(file.ino, old + 1..=old + 1);
        }
        Ok(())
    }

    async fn scan(&self, me: &Process<'_>) -> Returns {
        let beside = me.list(ROOT).await?;
        let has_attributes = |ino| beside.iter().any(|it| it.ino == ino && it.attributes.is_some());
        me.note(
            Case::DelegationListed,
            has_attributes(self.top) && !has_attributes(self.private.1),
        );
        for directory in me.list(self.top).await? {
            if directory.kind != FileType::Directory || me.one_in(4) {
                continue;
            }
            let entries = me.list(directory.ino).await?;
            me.require(entries.len() == FILES, || format!("I42: a listing has {entries:?}"));
            for entry in entries {
                let ino = me.lookup(directory.ino, entry.name).await?;
                let is_first = self.opened.borrow_mut().insert((me.mount, ino));
                let is_fetched = me.kernel().mounts[me.mount].fetched.contains_key(&ino);
                me.note(Case::Prefetched, is_first && is_fetched);
                let file = me.open(ino, false).await?;
                self.read(me, file).await?;
                me.close(file.open).await;
            }
        }
        Ok(())
    }

    /// I42: whatever was prefetched, a read returns the present bytes of its range.
    async fn read(&self, me: &Process<'_>, file: File) -> Returns {
        let oldest = *self.versions.borrow()[&file.ino].start();
        let found = me.read(file, 1..3, Touch::Never).await?;
        let possible = oldest..=*self.versions.borrow()[&file.ino].end();
        me.require(matches!(found[..], [version] if possible.contains(&version)), || {
            format!("I42: {file:?} has {found:?}, and not one of {possible:?}")
        });
        Ok(())
    }

    /// I42, and I45: a mount requests little beyond what its programs read.
    async fn stream(&self, me: &Process<'_>) -> Returns {
        let file = me.open(self.long, false).await?;
        for step in 0..me.pick(&[1, 3, 5]) {
            let part = step * STEP_RECORDS..(step + 1) * STEP_RECORDS;
            let end = u64::from(part.end) * 8;
            let further = |reached: &mut u64| *reached = end.max(*reached);
            further(self.reached.borrow_mut().entry(me.mount).or_default());
            let found = me.read(file, part.clone(), Touch::Never).await?;
            me.require(found.len() == part.len() && found[0] == u64::from(step), || {
                format!("I42: {} records from {:?} on for {part:?}", found.len(), found.first())
            });
            let reached = self.reached.borrow()[&me.mount];
            let fetched = me.kernel().mounts[me.mount].fetched.get(&self.long).copied();
            me.require(fetched < Some(reached + AHEAD_BYTES_MAX), || {
                format!("I45: a piece at {fetched:?} is requested for reads up to {reached}")
            });
            me.note(Case::ReadAhead, fetched >= Some(reached));
        }
        Ok(())
    }

    /// I43: no read has changed an atime. I44: the private directory was not recalled.
    pub(super) async fn audit(&self, me: &Process<'_>) -> Returns {
        for (ino, atime) in &self.atimes {
            let found = me.stat(*ino).await?;
            // A primary that holds the time back dates a creation earlier than its mount did.
            let earlier = atime.to_wall().0.saturating_sub(found.atime.to_wall().0);
            let is_redated = me.kernel().replicas.has_liar
                && (1..=REDATED_NANOS_MAX).contains(&earlier)
                && found.atime <= found.mtime;
            me.require(found.atime == *atime || is_redated, || {
                format!("I43: the atime of {ino} has changed")
            });
        }
        let (holder, ino) = self.private;
        let is_recalled = me.kernel().mounts[holder].recalled.contains(&ino);
        me.require(!is_recalled, || format!("I44: {ino} was recalled, and nobody has used it"));
        Ok(())
    }

    pub(super) fn private(&self) -> Ino {
        self.private.1
    }
}
