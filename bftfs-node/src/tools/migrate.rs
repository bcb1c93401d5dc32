//! Reads what release 0905bbe stored: data directories of format 2, and archives of version 1.
//!
//! Its blocks, packs and superblocks are laid out like today's, and so are all records of its file
//! system but one. Its [`journal`] and its [`sessions`] differ, and it executed a few
//! [`operations`] differently. Nothing here writes to a directory of that release.

mod journal;
mod operations;
mod sessions;

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bftfs_fs::FileSystem;
use bftfs_node_server::site::site;
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Loaded;
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{Seq, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::Source;
use bftfs_store::device::DirectoryLock;
use bftfs_store::disk::{IdentityFile, Seal};
use bftfs_store::{
    DataError, DataOptions, FIRST_FORMAT, LoadedCheckpoint, NewCheckpoint, Owner, Store,
    SyncPolicy, system,
};

use self::journal::Log;
use self::operations::{DAMAGED, Files};
use self::sessions::Sessions;

/// The key of the record of all subscriptions.
const SUBSCRIPTIONS_KEY: &[u8] = &[14];

/// A data directory of format 2, locked and opened read-only.
pub(crate) struct OldDirectory {
    pub(crate) store: Store,
    checkpoint: Option<LoadedCheckpoint>,
    log: Log,
    /// The programs of that release lock the file `lock`, not the directory.
    _lock: Option<DirectoryLock>,
}

/// A file system after the batches of a journal.
pub(crate) struct Replayed {
    pub(crate) tree: Tree,
    /// The agreed time of the last operation.
    pub(crate) time: Wall,
    /// The last batch that it includes.
    pub(crate) seq: Seq,
    /// The last batch that the replica knew of.
    pub(crate) last_vote: Seq,
}

impl OldDirectory {
    /// Opens the directory at `path`; `None` unless it has format 2.
    pub(crate) fn open(path: &Path, owner: &Owner) -> anyhow::Result<Option<Self>> {
        let Err(DataError::Format { found: FIRST_FORMAT, .. }) =
            IdentityFile::read(&system::disk(path), owner)
        else {
            return Ok(None);
        };
        let file = path.join("lock");
        let old_lock = match File::open(&file).map(|_| system::disk(&file).lock()) {
            Ok(Err(DataError::Locked(_))) => return Err(DataError::Locked(path.into()).into()),
            Ok(locked) => Some(locked?),
            Err(_) => None,
        };
        let secret = IdentityFile::read_as(FIRST_FORMAT, &system::disk(path), owner)?.secret;
        let seal = Seal { format: FIRST_FORMAT, ..Seal::new(&secret) };
        let log = Log::read(&path.join("journal"), &seal, &owner.cluster)?;
        let options = DataOptions::new(SyncPolicy::Always);
        let (store, checkpoint) = Store::open_read_only(
            &site(path).sub("store"),
            seal,
            options,
            system::disk(path).lock()?,
        )?;
        Ok(Some(Self { store, checkpoint, log, _lock: old_lock }))
    }

    /// Executes the batches after the checkpoint in memory. `source` has the blocks of the store
    /// and keeps new ones.
    pub(crate) fn replay(
        &self,
        service: &FileSystem,
        source: &Arc<dyn Source>,
    ) -> anyhow::Result<Replayed> {
        let (mut seq, time, table, tree) = match &self.checkpoint {
            Some(checkpoint) => {
                let (seq, time, table, files): (Seq, Wall, Digest, Digest) =
                    codec::decode(&checkpoint.meta).context("the checkpoint cannot be read")?;
                let table = Tree::open(table, &mut |digest| source.get(digest)).context(DAMAGED)?;
                let mut tree = Tree::open_over(files, source.clone()).context(DAMAGED)?;
                tree.keep_in_memory(service.resident()).context(DAMAGED)?;
                convert(&mut tree);
                if seq == Seq(0) {
                    service.begin_anew(&mut tree, time);
                }
                (seq, time, table, tree)
            }
            None => {
                ensure!(!self.log.has_recovered, "it is recovering and has no checkpoint yet");
                let mut tree = Tree::over(source.clone());
                service.genesis(&mut tree);
                (Seq(0), Wall(0), Tree::new(), tree)
            }
        };
        let mut sessions = Sessions::read(&table, time).context("its sessions cannot be read")?;
        let mut files = Files::new(service, tree);
        while let Some((proposed, requests)) = self.log.batch(seq.next()) {
            seq = seq.next();
            let executed = sessions.execute(&mut files, seq, proposed, requests);
            executed.with_context(|| format!("batch {seq} cannot be executed again"))?;
        }
        let (tree, time, last_vote) = (files.into_tree(), sessions.time(), self.log.last.max(seq));
        ensure!(tree.missed().is_none(), DAMAGED);
        Ok(Replayed { tree, time, seq, last_vote })
    }
}

/// Gives a file system of that release today's records. Returns whether it had others.
///
/// The record of subscriptions got two numbers in its middle, for a pass over the subscribers. No
/// record of today has only five numbers.
fn convert(tree: &mut Tree) -> bool {
    // The old record is so short that it is in its page, and cannot be missing.
    let record = tree.try_get(SUBSCRIPTIONS_KEY).ok().flatten();
    let old = record.and_then(|bytes| codec::decode(&bytes).ok());
    let Some::<(u64, u64, u64, u64, i64)>((sessions, last, heard, clock, moved)) = old else {
        return false;
    };
    let (next, least) = (0_u64, 0_u64);
    let record = codec::encode(&(sessions, last, heard, next, least, clock, moved));
    tree.insert(SUBSCRIPTIONS_KEY, record);
    true
}

/// Converts the file system that was just imported into `store`, if it is of that release.
pub(crate) fn convert_imported(store: &mut Store, loaded: &mut Loaded) -> io::Result<()> {
    if convert(&mut loaded.service) { store_changed(store, loaded) } else { Ok(()) }
}

/// Replaces the checkpoint of an import or a restore, whose file system was changed.
pub(super) fn store_changed(store: &mut Store, loaded: &mut Loaded) -> io::Result<()> {
    let sealed = loaded.service.seal();
    loaded.root = StateRoot { service: sealed.root, ..loaded.root };
    store.write_checkpoint(&NewCheckpoint {
        seq: loaded.root.seq.0,
        meta: &codec::encode(&loaded.root),
        added: &sealed.added,
        freed: &sealed.freed,
        trees: &[loaded.sessions.snapshot(), loaded.service.snapshot()],
        rewrite: false,
    })
}
