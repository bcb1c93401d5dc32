//! Checking backups as a restore does, without writing anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use bftfs_config::ClusterFile;
use bftfs_node_server::certified::Signers;
use bftfs_node_server::level::is_later_level;
use bftfs_state::Digest;
use serde::Serialize;

use super::directory::Directory;
use super::packs::{Kind, Packs, Purpose, read_block, read_whole};
use super::unchecked::is_unchecked;
use crate::tools::checked::open_untrusted;
use crate::tools::progress::{progress_bar, progress_count};
use crate::tools::scratch::{Scratch, ScratchError};
use crate::tools::unwind;

/// Damaged blocks that are named one by one.
const NAMED_MAX: usize = 20;

/// The result of a check.
#[derive(Debug, Default, Serialize)]
pub(super) struct Verified {
    pub(super) backups: Vec<Verdict>,
    /// Damage to files, whether or not a backup needs them.
    pub(super) damages: Vec<String>,
    /// Files that the place has refused, and newer backups of another key. They may be intact.
    pub(super) unchecked: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) signed: Option<Signers>,
    /// Why it cannot be restored, if so.
    pub(super) error: Option<String>,
    /// Why that cannot be told, if so.
    pub(super) unchecked: Option<String>,
}

impl Verdict {
    pub(super) fn has_former_keys(&self) -> bool {
        self.signed.as_ref().is_some_and(|signed| signed.former_keys)
    }
}

impl Verified {
    pub(super) fn is_damaged(&self) -> bool {
        !self.damages.is_empty() || self.backups.iter().any(|backup| backup.error.is_some())
    }

    pub(super) fn is_intact(&self) -> bool {
        let is_checked = self.backups.iter().all(|backup| backup.unchecked.is_none());
        is_checked && self.unchecked.is_empty() && !self.is_damaged()
    }

    fn note(&mut self, why: &anyhow::Error) {
        if is_unchecked(why) { &mut self.unchecked } else { &mut self.damages }
            .push(format!("{why:#}"));
    }
}

/// Checks one backup, or the whole directory.
pub(super) fn verify(
    dir: &Directory,
    file: &ClusterFile,
    only: Option<&str>,
) -> anyhow::Result<Verified> {
    // Before the packs are listed: in a bucket, a backup may be added meanwhile.
    let (chosen, mut names) = (dir.find(only)?, dir.names()?);
    let purpose = if only.is_some() { Purpose::Read } else { Purpose::Verify };
    let (packs, mut found) = (Arc::new(dir.packs(purpose)?), Verified::default());
    let (names, unread) = match only {
        Some(_) => (vec![chosen], None),
        None => {
            dir.drop_leftovers(&mut names, Some(&packs))?;
            found.unchecked.extend(dir.check_sees_newest().err().map(|why| why.to_string()));
            check_files(dir, &names, &mut found);
            (names, Some(read_all(&packs, &mut found)?))
        }
    };
    let mut lone = BTreeSet::new();
    for name in names {
        let checked = dir.read(&name).and_then(|backup| {
            let signers = backup.check(file).map_err(anyhow::Error::new);
            // Damage shows without the signers' keys too.
            if signers.as_ref().err().is_none_or(is_unchecked) {
                check(&packs, backup.root.service, unread.as_ref(), &mut lone)?;
            }
            signers
        });
        packs.folder.check_reachable()?;
        let mut verdict = Verdict { name, signed: None, error: None, unchecked: None };
        match checked {
            Ok(signers) => verdict.signed = Some(signers),
            Err(why) if why.is::<ScratchError>() || is_later_level(&why) => return Err(why),
            Err(why) if is_unchecked(&why) => verdict.unchecked = Some(format!("{why:#}")),
            Err(why) => verdict.error = Some(format!("{why:#}")),
        }
        found.backups.push(verdict);
    }
    let files = lone.into_iter().filter(|_| only.is_none()).map(|it| &packs.all[it].files.names[0]);
    found.damages.extend(files.map(|file| only_copy(&packs.folder.shown(file))));
    Ok(found)
}

fn only_copy(shown: &str) -> String {
    format!("{shown} has lost its other copy")
}

/// Reads both files of each backup. A backup that has none intact gets a verdict instead.
fn check_files(dir: &Directory, names: &[String], found: &mut Verified) {
    for name in names {
        let files = dir.files_of(name);
        let faults: Vec<_> = files.iter().filter_map(|it| dir.read_file(name, it).err()).collect();
        if faults.len() < files.len() {
            faults.iter().for_each(|why| found.note(why));
        }
        // An earlier release writes no second file.
        if let [file] = &files[..]
            && file != name
            && !dir.may_have_leftovers()
        {
            found.damages.push(only_copy(&dir.folders.backups.shown(file)));
        }
    }
}

/// Reads all copies in their order on the disk, and describes the damage. Returns the blocks of
/// which a copy was not read.
fn read_all(packs: &Packs, found: &mut Verified) -> anyhow::Result<Scratch<()>> {
    let bar = progress_bar("checking");
    bar.set_length(
        packs.all.iter().map(|it| it.bytes * it.files.with_blocks().count() as u64).sum(),
    );
    let (mut unread, mut count) = (Scratch::new(), 0);
    for (number, pack) in packs.all.iter().enumerate() {
        pack.faults.iter().for_each(|(_, why)| found.note(why));
        let places = packs.list(number)?;
        for name in pack.files.with_blocks() {
            let whole = pack.size.filter(|_| pack.kind == Kind::Metadata);
            if whole.is_some_and(|size| read_whole(&packs.folder, name, size).is_ok()) {
                bar.inc(pack.bytes);
                continue;
            }
            let mut is_refused = pack.is_refused(name);
            for place in &places {
                bar.inc(place.len.into());
                let Err(why) = read_block(&packs.folder, name, place) else { continue };
                packs.folder.check_reachable()?;
                unread.insert(&place.digest.0)?;
                let is_named = if is_unchecked(&why) {
                    !std::mem::replace(&mut is_refused, true)
                } else {
                    count += 1;
                    count <= NAMED_MAX
                };
                if is_named {
                    found.note(&why);
                }
            }
        }
    }
    found.damages.extend(
        (count > NAMED_MAX).then(|| format!("{} more blocks are damaged", count - NAMED_MAX)),
    );
    Ok(unread)
}

/// Checks a tree. If the `unread` blocks are known, other values are not read again. Adds to `lone`
/// the packs of metadata in which one file has the only copy of a block.
fn check(
    packs: &Arc<Packs>,
    root: Digest,
    unread: Option<&Scratch<()>>,
    lone: &mut BTreeSet<usize>,
) -> anyhow::Result<()> {
    let bar = progress_count("checking");
    packs.each_block(root, |digest, _| {
        let places = packs.places(&digest)?;
        if let [place] = places[..]
            && let pack = &packs.all[place.pack]
            && (pack.kind, pack.files.names.len()) == (Kind::Metadata, 1)
        {
            lone.insert(place.pack);
        }
        bar.inc(match (unread, places.first()) {
            (Some(unread), Some(place)) if unread.get(&digest.0)?.is_none() => place.len.into(),
            _ => packs.read(&digest)?.len() as u64,
        });
        Ok(())
    })?;
    unwind::catch(|| open_untrusted(root, packs.clone())).map(drop)
}
