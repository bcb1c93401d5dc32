//! Objects as files, in a subdirectory for each tag.
//!
//! The mount point of an unmounted disk is an empty directory. So a file counts as lost only while
//! the subdirectory is there, and a subdirectory that has held objects is never made again.
//!
//! `object_store` writes `NAME#1`, or the next free number, and renames that. After a crash the
//! store writes or deletes the object again, which removes such files.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bftfs_store::is_rot;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStoreExt as _};
use parking_lot::Mutex;

use super::s3::causes;
use super::{BucketError, NamePage};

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
        let put = self.files.put(&name.into(), bytes.into()).await;
        // Also after a failure: they may be what fills the disk.
        let removed = self.on_disk(name, remove_unfinished).await;
        put.map_err(BucketError::unavailable).and(removed)
    }

    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let key = Key::from(name);
        // Before and after, since the disk may come or go in between.
        self.require(self.parent_of(name)).await?;
        match self.files.head(&key).await {
            Ok(file) if file.size < range.end => Err(BucketError::short()),
            Ok(_) => self.files.get_range(&key, range).await.map_err(|it| unread(&it)),
            Err(Error::NotFound { .. }) => {
                self.require(self.parent_of(name)).await?;
                Err(BucketError::absent())
            }
            Err(error) => Err(unread(&error)),
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.on_disk(name, remove_unfinished).await?;
        self.on_disk(name, remove_durably).await?;
        self.require(self.parent_of(name)).await
    }

    /// All names are on one page. `object_store` would hide those of unfinished uploads.
    pub(super) async fn list_page(&self, tag: &str) -> Result<NamePage, BucketError> {
        self.require(self.parent_of(&format!("{tag}/"))).await?;
        let names = self.on_disk(tag, names_in).await?.into_iter();
        Ok(NamePage { objects: names.map(|name| (name, (0, 0, 0))).collect(), next: None })
    }

    /// Those that have files, or cannot be read.
    pub(super) async fn list_folders(&self) -> Result<NamePage, BucketError> {
        let used = |root: &Path| {
            let mut names = names_in(root)?;
            names.retain(|name| {
                root.join(name).read_dir().map_or(true, |mut it| it.next().is_some())
            });
            Ok(names)
        };
        let names = self.on_disk("", used).await?.into_iter();
        Ok(NamePage { objects: names.map(|name| (name, (0, 0, 0))).collect(), next: None })
    }

    /// What must exist for an object to count as absent: its subdirectory, if that ever did.
    fn parent_of<'a>(&self, name: &'a str) -> &'a str {
        if self.expected.lock().contains(tag_of(name)) { tag_of(name) } else { "" }
    }

    async fn require(&self, tag: &str) -> Result<(), BucketError> {
        self.on_disk(tag, |path| path.read_dir().map(drop)).await
    }

    /// Calls `act` with the path of a tag or an object, on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        &self,
        name: &str,
        act: fn(&Path) -> io::Result<T>,
    ) -> Result<T, BucketError> {
        let path = self.root.join(name);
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

pub(super) fn unread(error: &Error) -> BucketError {
    match causes(error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) if is_rot(cause) => BucketError::Broken(error.to_string()),
        Some(cause) if cause.kind() == ErrorKind::PermissionDenied => {
            BucketError::Refused(error.to_string())
        }
        _ => BucketError::unavailable(error),
    }
}

fn tag_of(name: &str) -> &str {
    name.split_once('/').map_or("", |(tag, _)| tag)
}

fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// The last goes first, so that a crash leaves no gap in the numbers.
fn remove_unfinished(object: &Path) -> io::Result<()> {
    let numbered = |number: u32| {
        let mut path = object.to_owned();
        path.as_mut_os_string().push(format!("#{number}"));
        path
    };
    let found: Vec<_> = (1..).map(numbered).take_while(|path| path.exists()).collect();
    found.iter().rev().try_for_each(|path| remove_durably(path))
}

fn remove_durably(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(file.with_file_name("."))?.sync_all()),
    }
}

/// Packs contain the files of all users, so only the replica's own user may read them.
fn make_private(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(path.join(".."))?.sync_all(),
    }
}
