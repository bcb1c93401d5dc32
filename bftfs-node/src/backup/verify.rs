//! Checking backups as a restore does, without writing anything.

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::bail;
use bftfs_fs::open_checked;
use bftfs_net::ClusterFile;
use serde::Serialize;

use super::directory::Directory;
use super::packs::{Packs, Place, blocks_of};
use crate::certified::Signers;
use crate::tools::progress_bar;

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
    let mut reading = Reading { packs, read: HashSet::new(), damaged: HashSet::new() };
    let mut damages = Vec::new();
    if only.is_none() {
        damages.extend(reading.packs.unusable.iter().map(|(_, why)| why.clone()));
        damages.extend(reading.read(reading.packs.places.clone()));
    }
    let mut verdict = |name: String| match reading.check(dir, file, &name) {
        Ok(signers) => Verdict { name, signed: Some(signers), error: None },
        Err(error) => Verdict { name, signed: None, error: Some(format!("{error:#}")) },
    };
    Ok(Verified { backups: names.into_iter().map(&mut verdict).collect(), damages })
}

/// Reads each value once, however many backups have it.
struct Reading {
    packs: Arc<Packs>,
    read: HashSet<Place>,
    damaged: HashSet<Place>,
}

impl Reading {
    /// Reads copies in the order in which they are on the disk, and describes the damaged ones.
    fn read(&mut self, mut places: Vec<Place>) -> Vec<String> {
        places.retain(|place| self.read.insert(*place));
        places.sort_unstable_by_key(|place| (place.pack, place.at));
        let bar = progress_bar("checking");
        bar.set_length(places.iter().map(|place| u64::from(place.len)).sum());
        let (mut named, mut others) = (Vec::new(), 0);
        for place in places {
            if let Err(error) = self.packs.read_at(&place) {
                self.damaged.insert(place);
                match named.len() {
                    NAMED_MAX => others += 1,
                    _ => named.push(format!("{error:#}")),
                }
            }
            bar.inc(place.len.into());
        }
        named.extend((others > 0).then(|| format!("{others} more blocks are damaged")));
        named
    }

    fn check(
        &mut self,
        dir: &Directory,
        file: &ClusterFile,
        name: &str,
    ) -> anyhow::Result<Signers> {
        let backup = dir.read(name)?;
        let signers = backup.check(file)?;
        let packs = self.packs.clone();
        let blocks = blocks_of(backup.root.service, &mut HashSet::new(), |page| packs.read(page))?;
        self.read(blocks.iter().flat_map(|digest| packs.copies(digest)).copied().collect());
        for digest in &blocks {
            if packs.copies(digest).iter().all(|place| self.damaged.contains(place)) {
                // For the reason.
                packs.read(digest)?;
            }
        }
        if let Err(broken) = open_checked(backup.root.service, packs) {
            bail!("its file system breaks a rule: {broken}");
        }
        Ok(signers)
    }
}
