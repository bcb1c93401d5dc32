//! Lists a copy, and compares it with its source.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, OFlags};

use super::files::{Opened, Stamp};
use super::work::{Problem, Work};

/// The most that is read of a file at once.
const PIECE_BYTES: u64 = 1 << 20;

/// A name in the copy that is as in the source. The stamps are from before the comparison.
pub(super) struct Entry {
    pub(super) path: PathBuf,
    pub(super) stamp: Stamp,
    pub(super) source: Option<(Source, Stamp)>,
}

/// A name in the source.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) path: PathBuf,
    /// The user gave it, so it may be a link.
    is_top: bool,
}

impl Source {
    pub(super) fn open(&self) -> Result<Opened, Problem> {
        Opened::any(&self.path, self.is_top).map_err(Problem::at(&self.path))
    }
}

/// A name that is still to be compared.
struct Listed {
    path: PathBuf,
    /// What its directory says of its device and inode.
    id: Option<(u64, u64)>,
    source: Option<Source>,
}

/// Returns the names by their depth. `work` gets all differences.
pub(super) fn trees(work: &Work, tops: Vec<PathBuf>, source: Option<&Path>) -> Vec<Vec<Entry>> {
    let top = |path| Listed {
        path,
        id: None,
        source: source.map(|it| Source { path: it.into(), is_top: true }),
    };
    let (mut levels, mut next) = (Vec::new(), Vec::from_iter(tops.into_iter().map(top)));
    while !next.is_empty() {
        let (level, below): (Vec<_>, Vec<_>) =
            work.each(&next, |listed| listed.compare(work)).into_iter().unzip();
        levels.push(level);
        next = below.into_iter().flatten().collect();
    }
    levels
}

impl Listed {
    /// Also returns the names in a directory.
    fn compare(&self, work: &Work) -> Result<(Entry, Vec<Self>), Problem> {
        let (path, copy) = (&self.path, Opened::stored(&self.path)?);
        let stamp = copy.stamp;
        let require = |holds, why| if holds { Ok(()) } else { Err(Problem::wrong(path, why)) };
        let is_listed = self.id.is_none_or(|id| id == stamp.id);
        require(is_listed, "it is a mount point, or was replaced a moment ago")?;
        let source = self.source.as_ref().map(|it| Ok((it, it.open()?))).transpose()?;
        if let Some((_, Opened { stamp: original, .. })) = &source {
            // Another mount of the cluster has another device.
            let is_itself = (original.id.1, original.ctime) == (stamp.id.1, stamp.ctime);
            require(!is_itself, "it is its own source")?;
            require(original.kind == stamp.kind, "its type differs from the source")?;
        }
        let mut below = Vec::new();
        match (stamp.kind, &source) {
            (FileType::Directory, _) => below = self.names(work, &copy, source.as_ref())?,
            (FileType::RegularFile, Some((name, original))) => {
                require(original.stamp.size == stamp.size, "its size differs from the source")?;
                let is_equal = has_same_bytes(work, (path, &copy), (&name.path, original))?;
                require(is_equal, "its bytes differ from the source")?;
            }
            (FileType::Symlink, Some((name, original))) => {
                let target = original.target().map_err(Problem::at(&name.path))?;
                let is_equal = copy.target().map_err(Problem::at(path))? == target;
                require(is_equal, "its target differs from the source")?;
            }
            (FileType::RegularFile | FileType::Symlink, None) => {}
            _ => require(false, "it is a pipe, socket or device, whose data the cluster lacks")?,
        }
        work.note_compared(1, 0);
        let source = source.map(|(name, original)| (name.clone(), original.stamp));
        Ok((Entry { path: path.clone(), stamp, source }, below))
    }

    /// The names that both directories have.
    fn names(
        &self,
        work: &Work,
        copy: &Opened,
        source: Option<&(&Source, Opened)>,
    ) -> Result<Vec<Self>, Problem> {
        let mut names = copy.names().map_err(Problem::at(&self.path))?;
        if let Some((name, original)) = source {
            let originals = original.names().map_err(Problem::at(&name.path))?;
            let differs = |name, why| work.note(Err(Problem::wrong(&self.path.join(name), why)));
            for name in originals.keys().filter(|it| !names.contains_key(*it)) {
                differs(name.clone(), "it is missing, but the source has it");
            }
            for (name, _) in names.extract_if(.., |it, _| !originals.contains_key(it)) {
                differs(name, "the source does not have it");
            }
        }
        let listed = names.into_iter().map(|(name, ino)| Self {
            path: self.path.join(&name),
            id: Some((copy.stamp.id.0, ino)),
            source: source.map(|(it, _)| Source { path: it.path.join(name), is_top: false }),
        });
        Ok(listed.collect())
    }
}

fn has_same_bytes(
    work: &Work,
    (path, copy): (&Path, &Opened),
    (name, original): (&Path, &Opened),
) -> Result<bool, Problem> {
    // The page cache can have bytes that the replicas have refused.
    let stored = copy.contents(OFlags::DIRECT).map_err(Problem::at(path))?;
    let local = original.contents(OFlags::empty()).map_err(Problem::at(name))?;
    // The byte after the end shows whether that is the end.
    let length = usize::try_from(PIECE_BYTES.min(copy.stamp.size + 1)).expect("a piece is small");
    let (mut one, mut other) = (vec![0; length], vec![0; length]);
    loop {
        let one = fill(&stored, &mut one).map_err(Problem::at(path))?;
        let other = fill(&local, &mut other).map_err(Problem::at(name))?;
        work.note_compared(0, one.len() as u64);
        if one != other || one.len() < length {
            return Ok(one == other);
        }
    }
}

/// Returns less than the buffer only at the end of the file.
fn fill(mut file: impl Read, buffer: &mut [u8]) -> io::Result<&[u8]> {
    let mut length = 0;
    while length < buffer.len() {
        match file.read(&mut buffer[length..]) {
            Ok(0) => break,
            Ok(more) => length += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(&buffer[..length])
}
