//! An archive: a whole file system in one file that proves itself whole.
//!
//! ```text
//!  0  magic    8   "bftfs-AR"
//!  8  version  4   2
//! 12  zeros    4
//! 16  time     8   the agreed time of the last operation
//! 24  root    32   of the file system's tree
//! 56  cluster 32   the id of the cluster that it was made of; not there in version 1
//! 88  blocks       each: length 4, digest 32, and `length` bytes; every block once
//!     end      4   zeros
//!     count    8   of the blocks
//!     hash    32   BLAKE3 of all before it
//! ```

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bftfs_config::nofollow;
use bftfs_state::{Block, Digest, MAX_VALUE, is_block, lost_mark};
use tracing::warn;

use crate::tools::scratch::Scratch;

const MAGIC: [u8; 8] = *b"bftfs-AR";
const VERSION: u32 = 2;
const BUFFER: usize = 1 << 20;

/// Whether a file begins as an archive does.
pub(crate) fn is_archive(path: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == MAGIC
}

/// The header of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The agreed time of the last operation.
    pub(crate) time: u64,
    /// The root of the file system's tree.
    pub(crate) root: Digest,
    /// The id of the cluster that it was exported from. Archives of version 1 lack it.
    pub(crate) cluster: Option<Digest>,
}

/// Writes an archive under a temporary name. It gets its final name when it is complete.
pub(crate) struct Writer {
    path: PathBuf,
    new: PathBuf,
    file: Hashed<BufWriter<File>>,
    count: u64,
}

impl Writer {
    /// Starts an archive at `path`, where no file may exist.
    pub(crate) fn create(path: &Path, head: &Head) -> io::Result<Self> {
        if path.try_exists()? {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "there is a file already"));
        }
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".new");
        let new = path.with_file_name(name);
        // The archive contains the files of all users.
        let file = nofollow::create(&new, 0o600)?;
        let mut file = Hashed::new(BufWriter::with_capacity(BUFFER, file));
        file.write_all(&MAGIC)?;
        let version = if head.cluster.is_some() { VERSION } else { 1 };
        file.write_all(&version.to_le_bytes())?;
        file.write_all(&[0; 4])?;
        file.write_all(&head.time.to_le_bytes())?;
        file.write_all(&head.root.0)?;
        head.cluster.map_or(Ok(()), |cluster| file.write_all(&cluster.0))?;
        Ok(Self { path: path.to_owned(), new, file, count: 0 })
    }

    /// Adds a block. Each block may be added only once.
    pub(crate) fn add(&mut self, digest: &Digest, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        assert!(len > 0, "an empty block would mark the end");
        self.file.write_all(&len.to_le_bytes())?;
        self.file.write_all(&digest.0)?;
        self.count += 1;
        self.file.write_all(bytes)
    }

    /// Completes the archive and makes it durable.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&[0; 4])?;
        self.file.write_all(&self.count.to_le_bytes())?;
        let hash = self.file.hasher.finalize();
        let mut file = self.file.inner;
        file.write_all(hash.as_bytes())?;
        file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        fs::rename(&self.new, &self.path)?;
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        File::open(dir.unwrap_or_else(|| Path::new(".")))?.sync_all()
    }

    /// Deletes an unfinished archive.
    pub(crate) fn remove(self) {
        // If it cannot be removed, its suffix .new shows that it is not an archive.
        let _ = fs::remove_file(&self.new);
    }
}

/// Reads an archive and verifies every block. Only when [`Iterator::next`] has returned `None` is
/// it certain that the archive is complete and unaltered.
pub(crate) struct Reader {
    file: Hashed<BufReader<File>>,
    seen: Scratch<()>,
    count: u64,
    done: bool,
}

impl Reader {
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Head)> {
        let file = File::open(path)?;
        if file.metadata()?.permissions().mode() & 0o077 != 0 {
            let path = path.display();
            warn!("others can read {path}, which holds everybody's files: run `chmod 600 {path}`");
        }
        let mut file = Hashed::new(BufReader::with_capacity(BUFFER, file));
        if file.array()? != MAGIC {
            return Err(bad("it is not an archive of a bftfs file system"));
        }
        let version = u32::from_le_bytes(file.array()?);
        if !(1..=VERSION).contains(&version) {
            return Err(bad(&format!(
                "it has version {version}, this program knows those up to {VERSION}"
            )));
        }
        if file.array()? != [0; 4] {
            return Err(bad("its header was altered"));
        }
        let (time, root) = (u64::from_le_bytes(file.array()?), Digest(file.array()?));
        let cluster = if version == 1 { None } else { Some(Digest(file.array()?)) };
        let head = Head { time, root, cluster };
        Ok((Self { file, seen: Scratch::new(), count: 0, done: false }, head))
    }

    fn read(&mut self) -> io::Result<Option<Block>> {
        let len = u32::from_le_bytes(self.file.array()?) as usize;
        if len == 0 {
            return self.end().map(|()| None);
        }
        if len > MAX_VALUE {
            return Err(bad("a block is too long: it was altered"));
        }
        let digest = Digest(self.file.array()?);
        let mut bytes = vec![0; len];
        self.file.fill(&mut bytes)?;
        if !is_block(&digest, &bytes) || !self.seen.insert(&digest.0)? {
            return Err(bad(&format!("block {digest} was altered")));
        }
        self.count += 1;
        Ok(Some(Block { digest, bytes: bytes.into() }))
    }

    fn end(&mut self) -> io::Result<()> {
        let count = u64::from_le_bytes(self.file.array()?);
        let hash = self.file.hasher.finalize();
        let stored: [u8; 32] = self.file.array()?;
        if count != self.count || hash != stored {
            return Err(bad("it was altered: its hash does not match"));
        }
        if self.file.inner.read(&mut [0])? > 0 {
            return Err(bad("there is data behind its end"));
        }
        Ok(())
    }
}

impl Iterator for Reader {
    type Item = io::Result<Block>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let read = self.read().transpose();
        self.done = !matches!(read, Some(Ok(_)));
        read
    }
}

/// Says so if a block that is copied shows that its file system was salvaged.
pub(super) fn warn_of_mark(block: &Digest) {
    if *block == lost_mark().digest {
        eprintln!(
            "warning: this file system is INCOMPLETE: contents or attributes were lost, and \
             reading them gives EIO. `bftfs-node lost` names the files"
        );
    }
}

fn bad(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

/// Hashes all data that is read or written.
struct Hashed<F> {
    inner: F,
    hasher: blake3::Hasher,
}

impl<F> Hashed<F> {
    fn new(inner: F) -> Self {
        Self { inner, hasher: blake3::Hasher::new() }
    }
}

impl<F: Write> Hashed<F> {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.inner.write_all(bytes)
    }
}

impl<F: Read> Hashed<F> {
    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => bad("it is truncated"),
            _ => error,
        })?;
        self.hasher.update(bytes);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_state::Tree;
    use tempfile::TempDir;

    use super::*;

    fn blocks() -> Vec<Block> {
        let mut tree = Tree::new();
        (0..200_u8).for_each(|n| tree.insert(&[n, 1], vec![n; 600]));
        tree.seal().added
    }

    fn read(path: &Path) -> io::Result<(Head, Vec<Block>)> {
        let (reader, head) = Reader::open(path)?;
        Ok((head, reader.collect::<io::Result<_>>()?))
    }

    #[test]
    fn altered_and_truncated_archives_are_refused() {
        for cluster in [None, Some(Digest([5; 32]))] {
            check_whole(&Head { time: 77, root: Digest([4; 32]), cluster });
        }
    }

    fn check_whole(head: &Head) {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("archive");
        let (head, blocks) = (*head, blocks());
        let mut writer = Writer::create(&path, &head).unwrap();
        blocks.iter().for_each(|block| writer.add(&block.digest, &block.bytes).unwrap());
        assert!(!path.exists(), "it gets its name only when it is complete");
        writer.finish().unwrap();
        assert_eq!(read(&path).unwrap(), (head, blocks));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(Writer::create(&path, &head).is_err(), "an existing file is not overwritten");

        let whole = fs::read(&path).unwrap();
        for at in (0..whole.len()).step_by(37).chain(whole.len() - 48..whole.len()) {
            let mut altered = whole.clone();
            altered[at] ^= 8;
            fs::write(&path, &altered).unwrap();
            assert!(read(&path).is_err(), "byte {at}");
            fs::write(&path, &whole[..at]).unwrap();
            assert!(read(&path).unwrap_err().to_string().contains("truncated"), "{at}");
        }
        fs::write(&path, [&whole[..], b"x"].concat()).unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("behind its end"));
    }
}
