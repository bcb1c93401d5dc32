//! The objects below one prefix, as a folder.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use anyhow::Context as _;
use bftfs_store::bucket::{BucketError, Stamp};
use bytes::Bytes;
use parking_lot::Mutex;

use super::ahead::{Ahead, PIECE_BYTES_MAX};
use super::doomed::DoomedPacks;
use super::lock::Lock;
use crate::tools::backup::folder::{FolderCalls, NewFile};

#[derive(Debug)]
pub(super) struct BucketFolder {
    lock: Arc<Lock>,
    name: String,
    /// The last listing, with this command's changes since.
    known: Mutex<BTreeMap<String, Stamp>>,
    /// The uploads for which there is only the server's answer, with their sizes and hashes.
    unconfirmed: Mutex<BTreeMap<String, (u64, blake3::Hash)>>,
    ahead: Mutex<Ahead>,
    /// Only for packs, in a command that writes.
    doomed: Option<DoomedPacks>,
}

impl BucketFolder {
    pub(super) fn new(lock: Arc<Lock>, name: String, doomed: Option<DoomedPacks>) -> Self {
        let (known, unconfirmed, ahead) = Default::default();
        Self { lock, name, known, unconfirmed, ahead, doomed }
    }

    fn object(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    /// Reads each new object back.
    fn confirm_uploads(&self) -> io::Result<()> {
        let mut unconfirmed = self.unconfirmed.lock();
        for (name, &(size, hash)) in &*unconfirmed {
            let failure = |why: &dyn Display| {
                let name = self.shown(name);
                io::Error::other(format!(
                    "cannot read {name} as it was uploaded, so no more packs are removed: {why}"
                ))
            };
            let mut read = blake3::Hasher::new();
            for piece in 0..size.div_ceil(PIECE_BYTES_MAX) {
                let range = piece * PIECE_BYTES_MAX..size.min((piece + 1) * PIECE_BYTES_MAX);
                let bytes = self.lock.bucket.get(&self.object(name), &range);
                read.update(&bytes.map_err(|why| failure(&why))?);
            }
            if read.finalize() != hash {
                return Err(failure(&"the server has stored other bytes"));
            }
        }
        unconfirmed.clear();
        Ok(())
    }
}

impl FolderCalls for BucketFolder {
    fn shown(&self, name: &str) -> String {
        format!("{}/{}", self.lock.bucket.objects, self.object(name))
    }

    fn names(&self) -> anyhow::Result<Vec<String>> {
        let mut known = self.known.lock();
        *known = self.lock.bucket.list(&self.name)?;
        Ok(known.keys().cloned().collect())
    }

    fn stamp(&self, name: &str) -> Option<Stamp> {
        self.known.lock().get(name).copied()
    }

    fn stored_size(&self, name: &str) -> anyhow::Result<u64> {
        Ok(self.stamp(name).context("it is gone")?.0)
    }

    fn read_stored(&self, name: &str, at: u64, len: usize) -> io::Result<Bytes> {
        self.check_reachable()?;
        let (wanted, mut ahead) = (at..at + len as u64, self.ahead.lock());
        if let Some(bytes) = if len == 0 { Some(Bytes::new()) } else { ahead.get(name, &wanted) } {
            return Ok(bytes);
        }
        let (bucket, key) = (&self.lock.bucket, self.object(name));
        let size = self.stored_size(name).map_err(io::Error::other)?;
        if wanted.end > size {
            return Err(io::Error::other("it is cut off"));
        }
        let wide = ahead.widen(name, &wanted, size);
        // Damage further on must not cost this block.
        match (wide != wanted && !bucket.refuses(&key))
            .then(|| bucket.objects.get(&key, wide.clone()))
        {
            Some(Ok(bytes)) => ahead.keep(name, wide, bytes),
            _ => {
                let bytes = bucket.get(&key, &wanted).map_err(read_error)?;
                ahead.keep(name, wanted.clone(), bytes);
            }
        }
        Ok(ahead.get(name, &wanted).expect("the newest piece stays"))
    }

    fn begin_stored(self: Arc<Self>) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload { folder: self, bytes: Vec::new() }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let key = self.object(name);
        self.known.lock().remove(name);
        self.unconfirmed.lock().remove(name);
        let delete = || self.lock.bucket.objects.delete(&key);
        self.lock.change(("delete", &key), delete).map_err(io::Error::other)
    }

    fn remove_pack(&self, pack: &str, files: &[String]) -> io::Result<()> {
        let doomed = self.doomed.as_ref().expect("only a command that writes removes packs");
        // They may have the only other copies of its blocks.
        self.confirm_uploads()?;
        for file in files {
            self.known.lock().remove(file);
        }
        let keys: Vec<_> = files.iter().map(|file| self.object(file)).collect();
        doomed.delete(&self.lock, pack, &keys).map_err(io::Error::other)
    }

    /// An upload is one request, which leaves nothing if it is broken off.
    fn remove_unfinished(&self) -> io::Result<()> {
        Ok(())
    }

    /// What the server has acknowledged is durable.
    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }

    fn is_doomed(&self, name: &str) -> bool {
        self.doomed.as_ref().is_some_and(|doomed| doomed.contains(name))
    }

    fn confirm_names(&self) -> io::Result<()> {
        let mut known = self.known.lock();
        let present = self.lock.bucket.list(&self.name).map_err(io::Error::other)?;
        let mut trusted = known.keys().filter(|name| !self.is_doomed(name));
        if let Some(gone) = trusted.find(|name| !present.contains_key(*name)) {
            return Err(io::Error::other(format!(
                "{} was removed meanwhile: check that no rule of the bucket expires objects, and \
                 run the command again",
                self.shown(gone).escape_debug()
            )));
        }
        *known = present;
        Ok(())
    }

    fn check_reachable(&self) -> io::Result<()> {
        self.lock.bucket.check().map_err(read_error)
    }

    fn is_remote(&self) -> bool {
        true
    }
}

fn read_error(why: BucketError) -> io::Error {
    let kind = if why.is_lost() { ErrorKind::InvalidData } else { ErrorKind::PermissionDenied };
    io::Error::new(kind, why)
}

#[derive(Debug)]
struct Upload {
    folder: Arc<BucketFolder>,
    bytes: Vec<u8>,
}

impl NewFile for Upload {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>, name: &str) -> io::Result<()> {
        let (folder, bytes) = (self.folder, Bytes::from(self.bytes));
        let key = folder.object(name);
        let put = || folder.lock.bucket.objects.put(&key, bytes.clone());
        folder.lock.change(("write", &key), put).map_err(io::Error::other)?;
        folder.known.lock().insert(name.to_owned(), (bytes.len() as u64, 0, 0));
        folder
            .unconfirmed
            .lock()
            .insert(name.to_owned(), (bytes.len() as u64, blake3::hash(&bytes)));
        folder.ahead.lock().forget(name);
        Ok(())
    }
}
