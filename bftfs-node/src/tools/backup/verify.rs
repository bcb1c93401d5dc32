//! Checking backups as a restore does, without writing anything.

use std::sync::Arc;

use bftfs_net::ClusterFile;
use bftfs_node_server::certified::Signers;
use bftfs_node_server::level::is_later_level;
use bftfs_state::Digest;
use serde::Serialize;

use super::directory::Directory;
use super::packs::Packs;
use crate::tools::checked::open_untrusted;
use crate::tools::progress::{progress_bar, progress_count};
use crate::tools::scratch::{Scratch, ScratchError};
use crate::tools::unwind;

/// Damaged blocks that are named one by one.
const NAMED_MAX: usize = 20;

/// The result of a check.
#[derive(Debug, Serialize)]
pub(super) struct Verified {
    pub(super) backups: Vec<Verdict>,
    /// Damage to packs, whether or not a backup needs them.
    pub(super) damages: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) signed: Option<Signers>,
    /// Why it cannot be restored, if so.
    pub(super) error: Option<String>,
}

impl Verdict {
    pub(super) fn has_former_keys(&self) -> bool {
        self.signed.as_ref().is_some_and(|signed| signed.former_keys)
    }
}

impl Verified {
    pub(super) fn is_intact(&self) -> bool {
        self.damages.is_empty() && self.backups.iter().all(|backup| backup.error.is_none())
    }
}

/// Checks one backup, or the whole directory.
pub(super) fn verify(
    dir: &Directory,
    file: &ClusterFile,
    only: Option<&str>,
) -> anyhow::Result<Verified> {
    let found = dir.find(only)?;
    let names = if only.is_some() { vec![found] } else { dir.names()? };
    let packs = Arc::new(dir.packs()?);
    let (mut backups, mut damages) = (Vec::new(), Vec::new());
    let damaged = only.is_none().then(|| read_all(&packs, &mut damages)).transpose()?;
    for name in names {
        let checked = dir.read(&name).and_then(|backup| {
            let signers = backup.check(file)?;
            check(&packs, backup.root.service, damaged.as_ref()).map(|()| signers)
        });
        packs.folder.check_reachable()?;
        backups.push(match checked {
            Ok(signers) => Verdict { name, signed: Some(signers), error: None },
            Err(error) if error.is::<ScratchError>() || is_later_level(&error) => {
                return Err(error);
            }
            Err(error) => Verdict { name, signed: None, error: Some(format!("{error:#}")) },
        });
    }
    Ok(Verified { backups, damages })
}

/// Reads all copies in their order on the disk, and describes the damage. Returns the blocks that
/// have a damaged copy.
fn read_all(packs: &Packs, damages: &mut Vec<String>) -> anyhow::Result<Scratch<()>> {
    damages.extend(packs.unusable.iter().map(|(_, why)| why.clone()));
    let bar = progress_bar("checking");
    bar.set_length(packs.bytes);
    let (mut damaged, mut count) = (Scratch::new(), 0);
    for pack in 0..packs.names.len() {
        for place in packs.list(pack)? {
            if let Err(error) = packs.read_at(&place) {
                packs.folder.check_reachable()?;
                damaged.insert(&place.digest.0)?;
                count += 1;
                damages.extend((count <= NAMED_MAX).then(|| format!("{error:#}")));
            }
            bar.inc(place.len.into());
        }
    }
    damages.extend(
        (count > NAMED_MAX).then(|| format!("{} more blocks are damaged", count - NAMED_MAX)),
    );
    Ok(damaged)
}

/// Checks a tree. If the `damaged` blocks are known, other values are not read again.
fn check(packs: &Arc<Packs>, root: Digest, damaged: Option<&Scratch<()>>) -> anyhow::Result<()> {
    let bar = progress_count("checking");
    for digest in packs.blocks_of(root, &mut Scratch::new()) {
        let digest = digest?;
        let len = match (damaged, packs.copies(&digest)?.first()) {
            (Some(damaged), Some(place)) if damaged.get(&digest.0)?.is_none() => place.len.into(),
            _ => packs.read(&digest)?.len() as u64,
        };
        bar.inc(len);
    }
    unwind::catch(|| open_untrusted(root, packs.clone())).map(drop)
}
