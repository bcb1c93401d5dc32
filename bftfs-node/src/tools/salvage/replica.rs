//! Salvage from a stopped replica, whose journal may change, cut or copy lost blocks.
//!
//! Such an operation may have been acknowledged, and later ones depend on its outcome. But no
//! outcome of a change depends on the bytes of contents. So the journal is executed twice, with
//! different bytes in place of the lost ones. The blocks in which the results differ are lost too.

use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bftfs_fs::salvage::level_of_mark;
use bftfs_proto::codec;
use bftfs_proto::message::StateRoot;
use bftfs_proto::types::ReplicaId;
use bftfs_state::{Block, Digest, OpenError, Source, Tree};
use bytes::Bytes;
use parking_lot::Mutex;

use super::left_out::changed_paths;
use super::{Damaged, LOADED_BYTES_MAX, Remains, Unread, Wanted, scan};
use crate::tools::export::Journaled;
use crate::tools::scratch::Scratch;
use crate::tools::unwind::{catch, throw};

/// Runs `bftfs-node lost` or `bftfs-node export --salvage`.
pub(crate) fn from_replica(
    cluster: &Path,
    me: ReplicaId,
    data: &Path,
    wanted: Wanted<'_>,
    whole_journal: bool,
    skips_refused: bool,
) -> anyhow::Result<ExitCode> {
    let replica = Journaled::open(cluster, me, data, skips_refused)?;
    let reader = replica.store.reader();
    let remains = Remains::new(move |digest| match reader.get(digest) {
        Ok(found) => found.ok_or_else(|| Unread::Lost(format!("block {digest} is missing"))),
        Err(why) if why.kind() == ErrorKind::InvalidData => Err(Unread::Lost(why.to_string())),
        Err(why) => Err(Unread::Failed(why.into())),
    });
    let root =
        replica.stored.as_ref().map(|it| codec::decode::<StateRoot>(&it.meta)).transpose()?;
    let filler = Arc::new(Filler {
        remains: remains.clone(),
        root: root.map(|root| root.service),
        lengths: Mutex::default(),
        byte: Mutex::default(),
        has_missed: AtomicBool::new(false),
    });
    // A single replica does not wait: it may have refused such operations, as each start does.
    let refuses = replica.file.replicas.len() == 1 && !whole_journal;
    let replay = |byte| {
        *filler.byte.lock() = byte;
        let source: Arc<dyn Source> = filler.clone();
        let mut state = replica.replay(&source)?;
        *filler.byte.lock() = None;
        state.tree.seal();
        anyhow::Ok(state)
    };
    catch(|| {
        let state = replay((!refuses).then_some(0))?;
        let has_missed = filler.has_missed.load(Ordering::Relaxed);
        let (twin, left_out) = match has_missed.then(|| replay(Some(u8::MAX))).transpose()? {
            Some(whole) if refuses => (None, changed_paths(&state.tree, &whole.tree)?),
            twin => (twin.map(|twin| twin.tree), [].into()),
        };
        Damaged { state, twin, left_out, cluster: replica.file.id, remains }.salvage(wanted)
    })
}

/// Makes up lost contents and attributes while the journal is executed.
#[derive(Debug)]
struct Filler {
    remains: Arc<Remains>,
    /// The file system in the checkpoint.
    root: Option<Digest>,
    /// The lengths of the long values, once one is needed. `None` if a key that cannot be marked
    /// has that value: blocks are asked for by digest, so it would get the made-up bytes too.
    lengths: Mutex<Option<Scratch<Option<usize>>>>,
    /// What lost blocks consist of at present.
    byte: Mutex<Option<u8>>,
    has_missed: AtomicBool,
}

impl Filler {
    fn length(&self, digest: &Digest) -> anyhow::Result<usize> {
        let mut known = self.lengths.lock();
        if let (None, Some(root)) = (&*known, self.root) {
            let lengths = known.insert(Scratch::new());
            let tree = Tree::open_paged(root, self.remains.clone(), Some(0))?;
            scan(&tree, &[&[]], |_, key, entry| {
                let Some(block) = entry.away() else { return Ok(()) };
                if lengths.get(&block.0)? != Some(None) {
                    lengths.set(&block.0, &level_of_mark(key).map(|_| entry.len()))?;
                }
                Ok(())
            })?;
        }
        let length = known.as_ref().map_or(Ok(None), |lengths| lengths.get(&digest.0))?;
        length.flatten().ok_or_else(|| self.remains.refusal(&OpenError::Missing(*digest)))
    }
}

impl Source for Filler {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.remains.get(digest).or_else(|| {
            self.has_missed.store(true, Ordering::Relaxed);
            let byte = (*self.byte.lock())?;
            Some(vec![byte; self.length(digest).unwrap_or_else(|why| throw(why))].into())
        })
    }

    fn get_now(&self, digest: &Digest) -> Option<Bytes> {
        self.remains.get(digest).or_else(|| self.give_up(OpenError::Missing(*digest)))
    }

    fn keep(&self, block: &Block) {
        self.remains.keep(block);
    }

    fn page_budget(&self) -> Option<u64> {
        Some(LOADED_BYTES_MAX)
    }

    fn give_up(&self, error: OpenError) -> ! {
        self.remains.give_up(error)
    }
}
