//! Objects as files, in a subdirectory for each tag.
//!
//! The mount point of an unmounted disk is an empty directory. So a file counts as lost only while
//! the subdirectory is there, and a subdirectory that has held objects is never made again.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStoreExt as _};
use parking_lot::Mutex;

use super::BucketError;

pub(super) struct Directory {
    root: PathBuf,
    files: PrefixStore<LocalFileSystem>,
    /// The tags whose subdirectories must exist.
    expected: Mutex<BTreeSet<String>>,
}

impl Directory {
    /// `root` is absolute.
    pub(super) fn new(root: &Path) -> anyhow::Result<Self> {
        let files = LocalFileSystem::new().with_fsync(true);
        let files = PrefixStore::new(files, Key::from_absolute_path(root)?);
        Ok(Self { root: root.to_owned(), files, expected: Mutex::default() })
    }

    pub(super) fn expect_tag(&self, tag: &str) {
        self.expected.lock().insert(tag.to_owned());
    }

    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        let tag = tag_of(name);
        if self.expected.lock().contains(tag) {
            self.require(tag).await?;
        } else {
            self.on_disk(tag, make_private).await?;
            self.expect_tag(tag);
        }
        self.files.put(&name.into(), bytes.into()).await.map(drop).map_err(BucketError::unavailable)
    }

    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let key = Key::from(name);
        // Before and after, since the disk may come or go in between.
        self.require(self.parent_of(name)).await?;
        match self.files.head(&key).await {
            Ok(file) if file.size < range.end => Err(BucketError::short()),
            Ok(_) => self.files.get_range(&key, range).await.map_err(BucketError::unavailable),
            Err(Error::NotFound { .. }) => {
                self.require(self.parent_of(name)).await?;
                Err(BucketError::absent())
            }
            Err(error) => Err(BucketError::unavailable(error)),
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), BucketError> {
        match self.files.delete(&name.into()).await {
            Err(Error::NotFound { .. }) => self.require(self.parent_of(name)).await,
            outcome => outcome.map_err(BucketError::unavailable),
        }
    }

    /// What must exist for an object to count as absent: its subdirectory, if that ever did.
    fn parent_of<'a>(&self, name: &'a str) -> &'a str {
        if self.expected.lock().contains(tag_of(name)) { tag_of(name) } else { "" }
    }

    async fn require(&self, tag: &str) -> Result<(), BucketError> {
        self.on_disk(tag, |path| path.read_dir().map(drop)).await
    }

    /// Calls `act` with the subdirectory of `tag`, on a thread that may block.
    async fn on_disk(
        &self,
        tag: &str,
        act: fn(&Path) -> io::Result<()>,
    ) -> Result<(), BucketError> {
        let path = self.root.join(tag);
        let task = tokio::task::spawn_blocking(move || {
            act(&path).map_err(|error| match error.kind() {
                ErrorKind::NotFound => format!(
                    "{} is missing: mount its disk, or create it if that disk is lost",
                    path.display()
                ),
                _ => format!("{}: {error}", path.display()),
            })
        });
        task.await.map_err(BucketError::unavailable)?.map_err(BucketError::Unavailable)
    }
}

fn tag_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(tag, _)| tag)
}

/// Packs contain the files of all users, so only the replica's own user may read them.
fn make_private(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(path.join(".."))?.sync_all(),
    }
}
