//! Reading the files of a backup or of one of its snapshots, and verifying each block on the way.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_fs::history::{SnapshotInfo, history};
use bftfs_fs::salvage::{NAMES, NameRecord, Span};
use bftfs_fs::{
    Attributes, DirectoryEntry, Errno, FileSystem, Ino, Operation, READ_BYTES_MAX, Response,
    Sought, Touch, inspect,
};
use bftfs_node_server::level::known_level;
use bftfs_proto::service::Service as _;
use bftfs_state::{Block, Digest, OpenError, Source, Tree};
use bytes::Bytes;
use indicatif::ProgressBar;
use parking_lot::Mutex;

use crate::tools::backup::packs::Packs;
use crate::tools::backup::summary::Summary;
use crate::tools::backup::unchecked::is_unchecked;
use crate::tools::checked::open_untrusted;
use crate::tools::erased::Erased;
use crate::tools::unwind;

/// Names that are read between two chances to unload the tree.
const NAMES_AT_ONCE: usize = 64;
/// Bytes of pages after which the tree is unloaded.
const LOADED_BYTES_MAX: u64 = 16 << 20;

/// Remembers why a block could not be read. The tree only learns that it is missing.
#[derive(Debug)]
struct Blocks {
    packs: Packs,
    failure: Mutex<Option<anyhow::Error>>,
}

impl Blocks {
    fn damage(&self) -> Option<anyhow::Error> {
        let failure = self.failure.lock().take()?;
        if let Err(outage) = self.packs.folder.check_reachable() {
            return Some(outage.into());
        }
        if is_unchecked(&failure) {
            return Some(failure);
        }
        Some(anyhow!("{failure:#}: `bftfs-node backup verify` tells which backups are intact"))
    }
}

impl Source for Blocks {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.packs.read(digest).map_err(|error| *self.failure.lock() = Some(error)).ok()
    }

    fn keep(&self, block: &Block) {
        self.packs.keep(block);
    }

    fn give_up(&self, error: OpenError) -> ! {
        self.packs.give_up(error)
    }
}

/// The file system in a backup.
pub(in crate::tools::backup) struct Files {
    pub(super) backup: Summary,
    /// The snapshot that is read instead of the files of the backup's time.
    pub(super) snapshot: Option<SnapshotInfo>,
    tree: RefCell<Tree>,
    blocks: Arc<Blocks>,
}

impl Files {
    /// If metadata is lost, the rules of the file system cannot be checked. The rest is then read
    /// only if it `is_vouched_for` by a correct replica.
    pub(super) fn open(
        backup: Summary,
        root: Digest,
        packs: Packs,
        is_vouched_for: bool,
    ) -> anyhow::Result<Self> {
        let bar = ProgressBar::new_spinner().with_message("checking names and attributes");
        bar.enable_steady_tick(Duration::from_millis(100));
        let blocks = Arc::new(Blocks { packs, failure: Mutex::default() });
        let checked = unwind::catch(|| open_untrusted(root, blocks.clone()));
        blocks.packs.folder.check_reachable()?;
        let tree = match (checked, blocks.damage()) {
            (Err(_), Some(damage)) => {
                ensure!(
                    is_vouched_for,
                    "{damage:#}. To read the rest, give a cluster file from the time of the backup"
                );
                // Nothing is written, so its size in memory does not matter.
                let Ok(mut tree) = Tree::open_paged(root, blocks.clone(), Some(0)) else {
                    return Err(damage);
                };
                tree.keep_in_memory(FileSystem::new(0, 0).resident())?;
                let is = if is_unchecked(&damage) { "cannot be read" } else { "is lost" };
                bar.suspend(|| eprintln!("warning: metadata {is}, reading the rest: {damage:#}"));
                tree
            }
            (checked, _) => checked?,
        };
        known_level(&tree)?;
        Ok(Self { backup, snapshot: None, tree: tree.into(), blocks })
    }

    /// The oldest first.
    pub(super) fn snapshots(&self) -> anyhow::Result<Vec<SnapshotInfo>> {
        self.with_tree(|tree| Ok(history(tree).snapshots))
    }

    /// Reads this snapshot from now on.
    pub(in crate::tools::backup) fn enter_snapshot(&mut self, name: &str) -> anyhow::Result<()> {
        let found = self.snapshots()?.into_iter().find(|snapshot| snapshot.name == name);
        let missing = || format!("there is no snapshot {name:?} in {}: see --list", self.title());
        self.snapshot = Some(found.with_context(missing)?);
        Ok(())
    }

    /// What is read, for messages.
    pub(super) fn title(&self) -> String {
        let snapshot = self.snapshot.as_ref().map(|it| format!("snapshot {} of ", it.name));
        format!("{}backup {}", snapshot.unwrap_or_default(), self.backup.name)
    }

    fn with_tree<T>(&self, read: impl FnOnce(&Tree) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut tree = self.tree.borrow_mut();
        tree.unload_above(LOADED_BYTES_MAX);
        let outcome = unwind::catch(|| read(&tree));
        let damage = self.blocks.damage();
        outcome.map_err(|error| match damage {
            None if error.downcast_ref() == Some(&Errno::EIO) => {
                anyhow!("data was lost before this backup was made")
            }
            damage => damage.unwrap_or(error),
        })
    }

    fn ask(&self, read: &Operation) -> anyhow::Result<Response> {
        let snapshot = self.snapshot.as_ref().map(|it| it.number);
        self.with_tree(|tree| {
            let answer = inspect(tree, snapshot, read);
            if let (Err(Errno::EIO), Some(ino)) = (&answer, read.clone().inos().next())
                && let Some(erased) = Erased::of(|it| inspect(tree, snapshot, &it).ok(), *ino)
            {
                return Err(erased.into());
            }
            Ok(answer?)
        })
    }

    /// Fails after an outage of the bucket. No further file can be read then.
    pub(super) fn check_reachable(&self) -> std::io::Result<()> {
        self.blocks.packs.folder.check_reachable()
    }

    fn ask_attributes(&self, read: &Operation) -> anyhow::Result<Attributes> {
        match self.ask(read)? {
            Response::Attributes(attributes) => Ok(attributes),
            other => unreachable!("{read:?} returned {other:?}"),
        }
    }

    fn ask_bytes(&self, read: &Operation) -> anyhow::Result<Bytes> {
        match self.ask(read)? {
            Response::Data(data) => Ok(data.to_bytes()),
            Response::Target(target) => Ok(target),
            other => unreachable!("{read:?} returned {other:?}"),
        }
    }

    pub(super) fn attributes(&self, ino: Ino) -> anyhow::Result<Attributes> {
        self.ask_attributes(&Operation::Getattr { ino })
    }

    pub(super) fn lookup(&self, parent: Ino, name: Bytes) -> anyhow::Result<Attributes> {
        self.ask_attributes(&Operation::Lookup { parent, name })
    }

    pub(super) fn link_target(&self, ino: Ino) -> anyhow::Result<Bytes> {
        self.ask_bytes(&Operation::Readlink { ino, touch: Touch::Never })
    }

    /// The entries of a directory after a cookie, and the cookie for the rest, if there is any.
    pub(super) fn entries(
        &self,
        ino: Ino,
        cookie: u64,
        bytes_max: u32,
    ) -> anyhow::Result<(Vec<DirectoryEntry>, Option<u64>)> {
        let (plus, touch) = (false, Touch::Never);
        match self.ask(&Operation::Readdir { ino, cookie, bytes_max, plus, touch })? {
            Response::Reached(reached) => Ok((Vec::new(), Some(reached))),
            Response::Entries { entries, end } => {
                let last = entries.last().map_or(cookie, |last| last.cookie);
                Ok((entries, (!end).then_some(last)))
            }
            other => unreachable!("a listing returned {other:?}"),
        }
    }

    /// Calls `take` with each name that a lookup finds in a directory.
    pub(super) fn present_names(
        &self,
        ino: Ino,
        mut take: impl FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let snapshot = self.snapshot.as_ref().map(|it| it.number);
        for table in &NAMES[..=usize::from(snapshot.is_some())] {
            let key = |ino: u64| [table, &ino.to_be_bytes()[..]].concat();
            let (mut next, end) = (Some(key(ino.0)), key(ino.0.saturating_add(1)));
            while let Some(from) = next.take() {
                self.with_tree(|tree| {
                    tree.range(&from, &end).take(NAMES_AT_ONCE).try_for_each(|(key, entry)| {
                        next = Some([key, &[0]].concat());
                        let is_read = snapshot.is_none_or(|it| Span::of(tree, key).contains(it));
                        let found = NameRecord::of(key, entry).filter(|_| is_read);
                        found.map_or(Ok(()), |found| take(found.name.into()))
                    })
                })?;
            }
        }
        Ok(())
    }

    /// The names of a file's extended attributes.
    pub(super) fn xattr_names(&self, ino: Ino) -> anyhow::Result<Vec<Bytes>> {
        let list = self.ask_bytes(&Operation::Listxattr { ino })?;
        let names = list.split(|byte| *byte == 0).filter(|name| !name.is_empty());
        Ok(names.map(Bytes::copy_from_slice).collect())
    }

    pub(super) fn xattr(&self, ino: Ino, name: Bytes) -> anyhow::Result<Bytes> {
        self.ask_bytes(&Operation::Getxattr { ino, name })
    }

    /// Calls `take` with the offset and the bytes of each part of a file that is no hole.
    pub(super) fn read(
        &self,
        file: &Attributes,
        mut take: impl FnMut(u64, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (ino, touch) = (file.ino, Touch::Never);
        let mut offset = self.seek(file, 0, Sought::Data)?;
        while offset < file.size {
            let end = self.seek(file, offset, Sought::Hole)?;
            ensure!(end > offset, "its blocks are malformed");
            while offset < end {
                let length = u32::try_from((end - offset).min(READ_BYTES_MAX.into()))?;
                take(offset, &self.ask_bytes(&Operation::Read { ino, offset, length, touch })?)?;
                offset += u64::from(length);
            }
            offset = self.seek(file, end, Sought::Data)?;
        }
        Ok(())
    }

    /// The size of the file if there is no such place.
    fn seek(&self, file: &Attributes, mut offset: u64, sought: Sought) -> anyhow::Result<u64> {
        loop {
            match self.ask(&Operation::Seek { ino: file.ino, offset, sought }) {
                Ok(Response::Reached(reached)) => offset = reached,
                Ok(Response::Found(found)) => return Ok(found.min(file.size)),
                Ok(other) => unreachable!("a search returned {other:?}"),
                Err(error) if error.downcast_ref() == Some(&Errno::ENXIO) => return Ok(file.size),
                Err(error) => return Err(error),
            }
        }
    }
}
