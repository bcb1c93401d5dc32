//! From lost blocks to the paths of their files. Each record is read by a span of snapshots, so a
//! few passes over the tables serve all snapshots at once.

use std::collections::BTreeMap;

use anyhow::ensure;
use bftfs_fs::history::{SnapshotInfo, history};
use bftfs_fs::salvage::{FileRecord, INODES, NAMES, NameRecord, Span, attribute_of, fork_of};
use bftfs_fs::{FileType, ROOT};
use bftfs_state::Tree;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::scan;
use crate::tools::scratch::{Scratch, ScratchError, Values};
use crate::tools::text::shown;

/// Files are sorted by so many bytes of their paths.
const SORTED_BYTES_MAX: usize = 4096;

/// One name of a file that has lost contents or extended attributes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LostFile {
    /// As it is [`shown`]. `None` for a file without a name.
    pub(super) path: Option<String>,
    pub(super) inode: u64,
    pub(super) size: u64,
    pub(super) lost_bytes: u64,
    /// Their names, as they are [`shown`].
    pub(super) lost_attributes: Vec<String>,
    /// Whether this is true of the live files.
    pub(super) live: bool,
    /// The snapshots of which it is true, the oldest first.
    pub(super) snapshots: Vec<String>,
}

/// For each number, what it had in which snapshots.
pub(super) struct Versions<T> {
    map: Scratch<Vec<(Span, T)>>,
    count: usize,
}

/// All values that are lost.
pub(super) struct Losses {
    /// By the numbers of forks.
    bytes: Versions<u64>,
    /// Their names, by the numbers of inodes.
    attributes: Versions<String>,
}

/// What one file has lost in which snapshots.
struct Loss {
    bytes: Vec<(Span, u64)>,
    attributes: Vec<(Span, String)>,
}

impl<T: Serialize + DeserializeOwned + 'static> Versions<T> {
    pub(super) fn new() -> Self {
        Self { map: Scratch::new(), count: 0 }
    }

    fn of(&self, number: u64) -> Result<Vec<(Span, T)>, ScratchError> {
        Ok(self.map.get(&number.to_be_bytes())?.unwrap_or_default())
    }

    fn edit(&mut self, number: u64, edit: impl FnOnce(&mut Vec<(Span, T)>)) -> anyhow::Result<()> {
        let mut versions = self.of(number)?;
        edit(&mut versions);
        self.count += 1;
        Ok(self.map.set(&number.to_be_bytes(), &versions)?)
    }
}

impl Losses {
    pub(super) fn new() -> Self {
        Self { bytes: Versions::new(), attributes: Versions::new() }
    }

    /// Adds the value of a key, which has so many bytes.
    pub(super) fn add(&mut self, tree: &Tree, key: &[u8], bytes: u64) -> anyhow::Result<()> {
        let span = Span::of(tree, key);
        if let Some((ino, name)) = attribute_of(key) {
            return self.attributes.edit(ino.0, |all| all.push((span, shown(name))));
        }
        let fork = fork_of(key).expect("only blocks and attributes are marked");
        self.bytes.edit(fork, |all| match all.iter_mut().find(|(other, _)| *other == span) {
            Some((_, sum)) => *sum += bytes,
            None => all.push((span, bytes)),
        })
    }

    fn of(&self, file: FileRecord) -> Result<Loss, ScratchError> {
        let has_contents = file.kind == FileType::Regular;
        let bytes = if has_contents { self.bytes.of(file.fork)? } else { Vec::new() };
        Ok(Loss { bytes, attributes: self.attributes.of(file.ino.0)? })
    }
}

/// The files that have these values, sorted by their paths.
pub(super) fn lost_files(tree: &Tree, lost: &Losses) -> anyhow::Result<Values<LostFile>> {
    let snapshots = history(tree).snapshots;
    let mut list = List { lost, snapshots, sorted: Scratch::new(), count: 0 };
    let mut files = Versions::new();
    scan(tree, &INODES, |tree, key, entry| {
        if let Some(file) = FileRecord::of_any_type(key, entry)
            && let Loss { bytes, attributes } = lost.of(file)?
            && !(bytes.is_empty() && attributes.is_empty())
        {
            let span = Span::of(tree, key);
            match file.is_named {
                true => files.edit(file.ino.0, |all| all.push((span, file)))?,
                false => list.add(None, span, &[(span, file)])?,
            }
        }
        Ok(())
    })?;
    if files.count == 0 {
        return Ok(list.sorted.into_values()?);
    }
    list.add(Some("/"), Span::ALL, &files.of(ROOT.0)?)?;
    let directories = directories(tree)?;
    scan(tree, &NAMES, |tree, key, entry| {
        let Some(name) = NameRecord::of(key, entry) else { return Ok(()) };
        let inodes = files.of(name.ino.0)?;
        if inodes.is_empty() {
            return Ok(());
        }
        let paths = paths(&directories, Span::of(tree, key), name)?;
        paths.iter().try_for_each(|(span, path)| list.add(Some(path), *span, &inodes))
    })?;
    Ok(list.sorted.into_values()?)
}

/// The names of all directories, by their inodes.
pub(super) fn directories(tree: &Tree) -> anyhow::Result<Versions<NameRecord>> {
    let mut directories = Versions::new();
    scan(tree, &NAMES, |tree, key, entry| match NameRecord::of(key, entry) {
        Some(name) if name.kind == FileType::Directory => {
            directories.edit(name.ino.0, |all| all.push((Span::of(tree, key), name)))
        }
        _ => Ok(()),
    })?;
    Ok(directories)
}

/// The paths of a name. There are several if a directory above it has moved between snapshots.
pub(super) fn paths(
    directories: &Versions<NameRecord>,
    span: Span,
    name: NameRecord,
) -> anyhow::Result<Vec<(Span, String)>> {
    let (mut found, mut ahead) = (Vec::new(), vec![(span, name, String::new(), 0)]);
    while let Some((span, NameRecord { parent, name, .. }, below, depth)) = ahead.pop() {
        ensure!(depth <= directories.count, "a snapshot has a loop of directories");
        let path = format!("/{}{below}", shown(&name));
        for (other, name) in directories.of(parent.0)? {
            ahead.extend(span.within(other).map(|span| (span, name, path.clone(), depth + 1)));
        }
        found.extend((parent == ROOT).then_some((span, path)));
    }
    Ok(found)
}

/// The versions that the snapshot with this number reads.
fn in_view<T>(versions: &[(Span, T)], number: u64) -> impl Iterator<Item = &T> {
    versions.iter().filter(move |(span, _)| span.contains(number)).map(|(_, it)| it)
}

struct List<'a> {
    lost: &'a Losses,
    snapshots: Vec<SnapshotInfo>,
    sorted: Scratch<LostFile>,
    count: u64,
}

impl List<'_> {
    /// Adds one entry for all snapshots in which the file has the same loss, and if that
    /// is of contents, the same size.
    fn add(
        &mut self,
        path: Option<&str>,
        named: Span,
        inodes: &[(Span, FileRecord)],
    ) -> anyhow::Result<()> {
        let with_loss = |&(span, file): &(_, FileRecord)| Ok((span, file, self.lost.of(file)?));
        let inodes: Vec<(Span, _, _)> =
            inodes.iter().map(with_loss).collect::<anyhow::Result<_>>()?;
        // No snapshot shows a file without a name.
        let snapshots = self.snapshots.iter().filter(|_| path.is_some());
        let views = snapshots.map(|it| (it.number, Some(&it.name))).chain([(Span::LIVE, None)]);
        let mut alike = BTreeMap::new();
        for (number, snapshot) in views.filter(|(number, _)| named.contains(*number)) {
            let Some((_, file, lost)) = inodes.iter().find(|it| it.0.contains(number)) else {
                continue;
            };
            let lost_bytes = in_view(&lost.bytes, number).sum();
            let mut lost_attributes = Vec::from_iter(in_view(&lost.attributes, number).cloned());
            lost_attributes.sort();
            let loss = ((lost_bytes > 0).then_some(file.size), lost_bytes, lost_attributes.clone());
            let entry = alike.entry(loss).or_insert_with(|| {
                let (path, inode, size) = (path.map(str::to_owned), file.ino.0, file.size);
                let (live, snapshots) = (false, Vec::new());
                LostFile { path, inode, size, lost_bytes, lost_attributes, live, snapshots }
            });
            entry.size = file.size;
            entry.live |= snapshot.is_none();
            entry.snapshots.extend(snapshot.cloned());
        }
        for file in alike.values().filter(|it| it.lost_bytes > 0 || !it.lost_attributes.is_empty())
        {
            self.count += 1;
            let start = path.unwrap_or_default().bytes().take(SORTED_BYTES_MAX);
            let key: Vec<_> = start.chain([0]).chain(self.count.to_be_bytes()).collect();
            self.sorted.set(&key, file)?;
        }
        Ok(())
    }
}
