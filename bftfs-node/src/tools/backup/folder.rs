//! What backups need of the place that keeps them.

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use bftfs_store::bucket::Stamp;
use bytes::Bytes;

use super::encrypted::Cipher;
use super::key::Key;

/// What a command does with the backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Reads names, often into a pipe that ends the command. It takes no lock that could stay.
    List,
    Read,
    /// Adds and removes files.
    Change,
    /// Only adds files, and creates the place if necessary.
    Create,
}

/// A directory or a bucket.
pub(super) trait Place: Debug {
    /// Its name in messages.
    fn shown(&self) -> String;
    /// Its names wherever the command runs. Nothing that is stored there can change the first.
    fn addresses(&self) -> Vec<OsString> {
        vec![self.shown().into()]
    }
    fn directory(&self) -> Option<&Path> {
        None
    }
    /// The files in a folder, which may be missing.
    fn names(&self, folder: &str) -> anyhow::Result<Vec<String>>;
    /// Makes an empty file, durably.
    fn touch(&self, folder: &str, name: &str) -> anyhow::Result<()>;
    /// Locks the place, and opens the folders whose names begin with `below`.
    fn open(&self, below: &str, access: Access) -> anyhow::Result<Folders>;
}

/// An open place, which is locked until this is dropped.
#[derive(Debug)]
pub(super) struct Folders {
    /// Its name in messages.
    pub(super) shown: String,
    /// The same however the command line has named it.
    pub(super) identity: OsString,
    pub(super) backups: Folder,
    pub(super) packs: Folder,
    pub(super) _lock: Box<dyn Debug>,
}

/// Files that are written once, and get their names when they are whole. With a key, its callers
/// see only plaintext, and its offsets and sizes.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) stored: Arc<dyn FolderCalls>,
    pub(super) cipher: Option<Cipher>,
}

impl Folder {
    pub(super) fn plain(stored: impl FolderCalls + 'static) -> Self {
        Self { stored: Arc::new(stored), cipher: None }
    }

    pub(super) fn key(&self) -> Option<&Key> {
        self.cipher.as_ref().map(|cipher| &cipher.key)
    }

    pub(super) fn size(&self, name: &str) -> anyhow::Result<u64> {
        let stored = self.stored_size(name)?;
        Ok(if self.cipher.is_some() { Cipher::size_of_plaintext(stored) } else { stored })
    }

    pub(super) fn read(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes> {
        match &self.cipher {
            Some(cipher) => cipher.read(&*self.stored, name, at..at + len as u64),
            None => self.read_stored(name, at, len),
        }
    }

    /// Begins a file. There is one at a time. A folder with a key needs its name now.
    pub(super) fn begin(&self, name: Option<&str>) -> io::Result<Box<dyn NewFile>> {
        let file = self.stored.clone().begin_stored()?;
        let Some(cipher) = &self.cipher else { return Ok(file) };
        Ok(cipher.begin(file, name.expect("the name of an encrypted pack is chosen first")))
    }

    /// Writes a whole file, in place of any other of this name.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.begin(Some(name))?;
        file.append(bytes)?;
        file.finish(name)
    }
}

impl Deref for Folder {
    type Target = dyn FolderCalls;

    fn deref(&self) -> &Self::Target {
        &*self.stored
    }
}

/// The files of a [`Folder`] as they are stored.
pub(super) trait FolderCalls: Debug + Send + Sync {
    /// The name of a file in messages.
    fn shown(&self, name: &str) -> String;
    /// Sorted. [`Self::stamp`] and [`Self::stored_size`] may answer as of the last such call.
    fn names(&self) -> anyhow::Result<Vec<String>>;
    fn stamp(&self, name: &str) -> Option<Stamp>;
    /// False only if it is known to be absent.
    fn has(&self, name: &str) -> bool {
        self.stamp(name).is_some()
    }
    /// Fails unless it is a file that can be read without waiting for ever.
    fn stored_size(&self, name: &str) -> anyhow::Result<u64>;
    /// Reads exactly `len` bytes. [`super::unchecked::is_refusal`] tells what an error means.
    fn read_stored(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes>;
    fn begin_stored(self: Arc<Self>) -> io::Result<Box<dyn NewFile>>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Removes the files of the pack of this name.
    fn remove_pack(&self, _pack: &str, files: &[String]) -> io::Result<()> {
        files.iter().try_for_each(|file| self.remove(file))
    }
    /// Removes what a killed command has begun.
    fn remove_unfinished(&self) -> io::Result<()>;
    /// Makes the names durable.
    fn sync_names(&self) -> io::Result<()>;
    /// Makes sure that the files which were listed or written so far are there to stay.
    fn confirm_names(&self) -> io::Result<()> {
        self.sync_names()
    }
    /// Whether a file of this name may vanish at any time, even one that is written later.
    fn is_doomed(&self, _name: &str) -> bool {
        false
    }
    /// Fails after an outage. Reads that have failed then say nothing about the files.
    fn check_reachable(&self) -> io::Result<()> {
        Ok(())
    }
    /// Whether each read takes a request, and other commands may add files meanwhile.
    fn is_remote(&self) -> bool {
        false
    }
}

/// A file that has no name yet.
pub(super) trait NewFile: Debug {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes its contents durable, and gives it the name, in place of any other file.
    fn finish(self: Box<Self>, name: &str) -> io::Result<()>;
}
