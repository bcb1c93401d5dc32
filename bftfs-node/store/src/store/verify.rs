//! Checks a whole store without changing it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bftfs_state::{Digest, Tree};
use serde::Serialize;

use super::Store;
use crate::blocks::append::Shared;
use crate::blocks::listing::{self, PackReader};
use crate::bucket::is_unavailable;
use crate::device::DirectoryLock;
use crate::disk::Seal;
use crate::error::DataError;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::is_rot;
use crate::layout::object::{DIRECTORY, LISTED};
use crate::layout::pack;
use crate::layout::superblock::{LoadedCheckpoint, SLOTS, Superblock};
use crate::options::DataOptions;
use crate::site::Site;

/// Maximum number of damaged blocks that are named.
const NAMED_MAX: usize = 100_000;

/// Damage in a data directory.
#[derive(Clone, Debug, Serialize)]
pub struct Damage {
    /// The damaged file or directory.
    pub file: PathBuf,
    /// The offset in bytes, if known.
    pub offset: Option<u64>,
    /// The kind of damage and its consequence.
    pub what: String,
    /// What the operator should do.
    pub remedy: String,
}

impl Damage {
    /// Damage with these fields.
    pub fn new(file: &Path, offset: Option<u64>, what: String, remedy: &str) -> Self {
        Self { file: file.to_owned(), offset, what, remedy: remedy.to_owned() }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file.display())?;
        if let Some(offset) = self.offset {
            write!(f, " at byte {offset}")?;
        }
        write!(f, ": {}; {}", self.what, self.remedy)
    }
}

const REPAIR: &str = "start the replica: it fetches this from the others";
const NOTHING: &str = "no action is needed: the running replica writes it again";
const SCRUB: &str = "start the replica and run `bftfs-node scrub`, which writes this again";
const RECOVER: &str = "move the data directory away and run `bftfs-node recover`";
const RESTORE: &str = "put back an intact copy of the damaged file, or restore a backup";

/// Checks the superblocks, packs and lists, all blocks of both checkpoints, and their trees.
pub(crate) fn verify(
    site: &Site,
    seal: Seal,
    options: DataOptions,
    lock: DirectoryLock,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<Damage>, DataError> {
    let mut damages = find_damages(site, seal, options, lock, progress)?;
    for Damage { remedy, .. } in &mut damages {
        if !options.others && matches!(remedy.as_str(), REPAIR | RECOVER) {
            RESTORE.clone_into(remedy);
        }
    }
    Ok(damages)
}

fn find_damages(
    site: &Site,
    seal: Seal,
    options: DataOptions,
    lock: DirectoryLock,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<Damage>, DataError> {
    let (dir, mut damages) = (site.disk.dir(), Vec::new());
    for slot in SLOTS {
        if let Err(error) = Superblock::read(&site.disk, slot, &seal) {
            let what = format!("{}; the other superblock is used", reason(error)?);
            damages.push(Damage::new(&dir.join(slot), None, what, NOTHING));
        }
    }
    let Ok((newest, _)) = Superblock::newest(&site.disk, &seal) else {
        let what = "neither superblock can be read, so no checkpoint is known".to_owned();
        damages.push(Damage::new(dir, None, what, RECOVER));
        return Ok(damages);
    };
    let (store, _) = Store::open_read_only(site, seal, options, lock)?;
    let headers = check_packs(&store.shared, &newest, &mut damages)?;
    let lost = check_blocks(&store.shared, &mut damages, progress);
    let lost = lost.map_err(DataError::io("check", dir))?;
    // Otherwise they are of blocks that no checkpoint needs.
    if !lost.is_empty() {
        damages.extend(headers);
    }
    for digest in lost {
        let what = format!("block {digest} of the newest checkpoint is in no pack");
        damages.push(Damage::new(dir, None, what, REPAIR));
    }
    for checkpoint in newest.newest.iter().chain(&newest.before) {
        check_trees(&store, dir, checkpoint, &mut damages);
    }
    Ok(damages)
}

/// The reason of damage, without the advice for starting a replica. Other errors are returned.
fn reason(error: DataError) -> Result<String, DataError> {
    match error {
        DataError::Damaged { reason, .. } => Ok(reason),
        DataError::Io { ref source, .. } if error.is_loss() || is_rot(source) => {
            Ok(error.to_string())
        }
        other => Err(other),
    }
}

/// Returns the damaged headers, each of a block that may be needed.
fn check_packs(
    shared: &Shared,
    superblock: &Superblock,
    damages: &mut Vec<Damage>,
) -> Result<Vec<Damage>, DataError> {
    let (disk, mut headers) = (&shared.disk, Vec::new());
    let last = superblock.packs.last().map(|(id, _)| *id);
    for &(id, len) in &superblock.packs {
        let (path, list) = (disk.path(&pack::name(id)), disk.path(&pack::list_name(id)));
        let Some(Pack { home, sizes, .. }) = shared.index().packs.get(id).cloned() else {
            damages.push(Damage::new(&path, None, "the pack is lost".to_owned(), REPAIR));
            continue;
        };
        let PackHome::Local(file) = home else { continue };
        let actual = len - sizes.missing;
        if actual < len {
            let what = format!("the pack has {actual} bytes of {len}");
            damages.push(Damage::new(&path, Some(actual), what, REPAIR));
        }
        let (scan, listed) = pack::blocks(disk, &file, id, len, &shared.seal);
        for at in scan.bad {
            let what = "the header of a block is damaged".to_owned();
            headers.push(Damage::new(&path, Some(at), what, REPAIR));
        }
        // A crash can leave a list that belongs to other contents of a pack that was being filled.
        let was_filled = Some(id) == last || file.size().is_ok_and(|actual| actual > len);
        if !listed
            && disk.exists(&pack::list_name(id)).unwrap_or(true)
            && !was_filled
            && let Err(error) = pack::read_list(disk, &pack::list_name(id), len, &shared.seal)
        {
            reason(error)?;
            let what = "the list of a pack is damaged".to_owned();
            damages.push(Damage::new(&list, None, what, NOTHING));
        }
    }
    Ok(headers)
}

/// Returns the lost blocks.
fn check_blocks(
    shared: &Shared,
    damages: &mut Vec<Damage>,
    progress: &mut dyn FnMut(u64, u64),
) -> io::Result<Vec<Digest>> {
    let mut packs = shared.index().packs.of(Tier::Local).clone();
    packs.extend(shared.index().packs.of(Tier::Cold).clone());
    let (mut done, total) = (0, packs.values().map(|pack| pack.sizes.len).sum());
    for (id, pack) in packs {
        let path = match &pack.home {
            PackHome::Local(file) => file.path().to_owned(),
            PackHome::Cold(name) => {
                let list = shared.disk.sub(DIRECTORY).path(&name.file(LISTED));
                if let Err(error) = shared.cold().read_list(*name) {
                    reason(error).map_err(io::Error::other)?;
                    let what = "the list of a cold pack is damaged".to_owned();
                    damages.push(Damage::new(&list, None, what, SCRUB));
                }
                shared.cold().describe(*name).into()
            }
        };
        let mut reader = PackReader::new(&pack);
        for block in listing::list(shared, id, &pack)? {
            if damages.len() >= NAMED_MAX || !shared.is_in_use(id, &block)? {
                continue;
            }
            let (what, remedy) = match reader.read(shared, &block) {
                Ok(_) if reader.has_header(&block) => continue,
                Ok(_) => (format!("the header of block {} is damaged", block.digest), SCRUB),
                Err(error) if is_unavailable(&error) => return Err(error),
                Err(_) => (format!("block {} of a checkpoint is damaged", block.digest), REPAIR),
            };
            damages.push(Damage::new(&path, Some(block.at), what, remedy));
        }
        done += pack.sizes.len;
        progress(done, total);
    }
    let entries = shared.appender().entries()?;
    let lost = entries.filter(|it| it.as_ref().map_or(true, |it| shared.index().is_lost(&it.1)));
    lost.take(NAMED_MAX).map(|found| Ok(found?.0)).collect()
}

/// Checks the structure of the trees. Missing and damaged blocks have already been reported.
fn check_trees(
    store: &Store,
    dir: &Path,
    checkpoint: &LoadedCheckpoint,
    damages: &mut Vec<Damage>,
) {
    for root in &checkpoint.roots {
        match Tree::open_paged(*root, Arc::new(store.blocks()), None) {
            Err(bftfs_state::OpenError::Malformed { digest, reason }) => {
                let what = format!(
                    "block {digest} of checkpoint {} is intact but malformed: {reason}",
                    checkpoint.seq
                );
                damages.push(Damage::new(dir, None, what, RECOVER));
            }
            Ok(_) => {}
            Err(error) if damages.is_empty() => {
                let what = format!("checkpoint {}: {error}", checkpoint.seq);
                damages.push(Damage::new(dir, None, what, REPAIR));
            }
            Err(_) => {}
        }
    }
}
