//! The blocks that are left, and those that salvage adds.

use std::fmt;
use std::sync::{Arc, OnceLock};

use anyhow::anyhow;
use bftfs_state::{Block, Digest, OpenError, Source};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::tools::scratch::Scratch;
use crate::tools::unwind::throw;

/// Why a block was not read.
pub(in crate::tools) enum Unread {
    Lost(String),
    /// It may be intact, as in an outage. This ends the command.
    Failed(anyhow::Error),
}

type Read = dyn Fn(&Digest) -> Result<Bytes, Unread> + Send + Sync;

/// A source that lacks a block only if it is lost. It [throws](throw) all other failures.
pub(in crate::tools) struct Remains {
    read: Box<Read>,
    new: Mutex<Scratch<Bytes>>,
    first_cause: OnceLock<String>,
}

impl Remains {
    pub(in crate::tools) fn new(
        read: impl Fn(&Digest) -> Result<Bytes, Unread> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (read, new) = (Box::new(read), Mutex::new(Scratch::new()));
        Arc::new(Self { read, new, first_cause: OnceLock::new() })
    }

    /// What happened to the first block that was found to be lost.
    pub(super) fn first_cause(&self) -> Option<&str> {
        self.first_cause.get().map(String::as_str)
    }

    /// The error for metadata that cannot be used.
    pub(in crate::tools) fn refusal(&self, why: &dyn fmt::Display) -> anyhow::Error {
        let cause = self.first_cause().map(|cause| format!(" (first damage: {cause})"));
        anyhow!(
            "metadata is lost or broken, and salvage leaves out only contents and attributes other \
             than ACLs: {why:#}{}. Try another replica or backup. `bftfs-node backup extract` \
             writes the files that a damaged backup still proves",
            cause.unwrap_or_default()
        )
    }
}

impl Source for Remains {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        let new = self.new.lock().get(&digest.0).unwrap_or_else(|why| throw(why.into()));
        match new.map_or_else(|| (self.read)(digest), Ok) {
            Ok(bytes) => Some(bytes),
            Err(Unread::Lost(cause)) => {
                self.first_cause.get_or_init(|| cause);
                None
            }
            Err(Unread::Failed(why)) => throw(why.context("cannot tell what is lost")),
        }
    }

    fn keep(&self, block: &Block) {
        self.new.lock().set(&block.digest.0, &block.bytes).unwrap_or_else(|why| throw(why.into()));
    }

    fn give_up(&self, error: OpenError) -> ! {
        throw(self.refusal(&error))
    }
}

impl fmt::Debug for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remains").field("first_cause", &self.first_cause).finish_non_exhaustive()
    }
}
