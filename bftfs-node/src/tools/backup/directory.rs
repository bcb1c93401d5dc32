//! A directory of backups, and the small file that makes each backup. It has a second copy.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_node_server::certified::Certified;
use bftfs_proto::codec;
use serde::Serialize;

use super::folder::{Access, Folders};
use super::packs::{PackWriter, Packs, Purpose, sentinel};
use super::series::Series;
use super::share::Share;
use super::summary::{Summary, name_of};
use super::unchecked::{Unchecked, any_copy, is_unchecked};

const MAGIC: [u8; 8] = *b"bftfs-BK";
const VERSION: u32 = 1;
/// Maximum size of the file of a backup: enough for 40,000 changes of the largest cluster.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The end of the name of a backup's second file. Earlier releases ignore such a name.
const COPY: &str = ".copy";

/// The backups whose files can be read, and why the others cannot.
#[derive(Debug, Default, Serialize)]
pub(super) struct Listed {
    pub(super) backups: Vec<Summary>,
    pub(super) damages: Vec<String>,
    /// These may be intact.
    pub(super) unchecked: Vec<String>,
}

/// Backups that have only their second file, where an earlier release may have pruned.
#[derive(Default)]
pub(super) struct Leftovers {
    pub(super) pruned: Vec<String>,
    /// These may have been pruned or not.
    pub(super) unchecked: Vec<String>,
}

/// The name of a backup. A cluster that has gone back uses its batches again, so the time decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ordered {
    time: String,
    seq: u64,
    pub(super) name: String,
}

/// The backups that have these files, the oldest first.
pub(super) fn in_order(files: Vec<String>) -> Vec<Ordered> {
    let parse = |file: String| {
        let name = file.strip_suffix(COPY).unwrap_or(&file);
        let (time, seq) = name.split_once('-')?;
        let is_time = time.bytes().all(|byte| b"0123456789TZ".contains(&byte));
        let seq = seq.parse().ok().filter(|_| is_time)?;
        Some(Ordered { time: time.to_owned(), seq, name: name.to_owned() })
    };
    Vec::from_iter(files.into_iter().filter_map(parse).collect::<BTreeSet<_>>())
}

/// An open and locked directory of backups.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) folders: Folders,
    /// Size in bytes at which a new pack is full.
    pub(super) pack_bytes: u64,
    /// Says that the place has a newer backup, which needs another key or none.
    pub(super) superseded: Option<String>,
}

impl Directory {
    /// `path` is a directory, or a file of settings.
    pub(super) fn open(path: &Path, access: Access) -> anyhow::Result<Self> {
        Series::load(path, access)?.open(access)
    }

    /// Replaces the outcome of reads after an outage, which must not pass for damage.
    pub(super) fn if_reachable<T>(&self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        self.folders.packs.check_reachable()?;
        outcome
    }

    /// The names of the backups, the oldest first.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        Ok(in_order(self.folders.backups.names()?).into_iter().map(|it| it.name).collect())
    }

    /// The files that a backup has, as of the last listing.
    pub(super) fn files_of(&self, name: &str) -> Vec<String> {
        let mut files = both_files(name).to_vec();
        files.retain(|file| self.folders.backups.has(file));
        files
    }

    /// Whether an earlier release may have pruned since the last backup, as of the last listing.
    pub(super) fn may_have_leftovers(&self) -> bool {
        self.folders.packs.key().is_none() && !self.folders.packs.has(&sentinel::files().first())
    }

    /// Those of these backups that an earlier release has pruned. It leaves their second files, but
    /// takes blocks from the packs that it knows. The newest one counts while it restores.
    pub(super) fn leftovers(
        &self,
        names: &[String],
        packs: Option<&Packs>,
    ) -> anyhow::Result<Leftovers> {
        let mut lone = names.to_vec();
        lone.retain(|name| !self.folders.backups.has(name));
        if !lone.is_empty() && packs.is_none() {
            self.folders.packs.names()?;
        }
        if lone.is_empty() || !self.may_have_leftovers() {
            return Ok(Leftovers::default());
        }
        let Some(packs) = packs else {
            return self.leftovers(names, Some(&self.packs(Purpose::Read)?));
        };
        let mut found = Leftovers::default();
        for name in lone {
            let (is_newest, mut is_gone) = (names.last() == Some(&name), false);
            let visit = |digest, _| {
                let places = packs.places(&digest)?;
                let mut files = places.iter().map(|place| &packs.all[place.pack].files);
                is_gone = !files.any(|files| is_newest || files.has_first());
                if is_gone { Err(packs.missing(&digest)) } else { Ok(()) }
            };
            match self.read(&name).and_then(|it| packs.each_block(it.root.service, visit)) {
                Err(why) if is_unchecked(&why) => found.unchecked.push(name),
                Err(_) if is_gone => found.pruned.push(name),
                _ => {}
            }
        }
        self.if_reachable(Ok(found))
    }

    /// Takes the pruned [`Self::leftovers`] out of these names.
    pub(super) fn drop_leftovers(
        &self,
        names: &mut Vec<String>,
        packs: Option<&Packs>,
    ) -> anyhow::Result<Leftovers> {
        let leftovers = self.leftovers(names, packs)?;
        names.retain(|name| !leftovers.pruned.contains(name));
        Ok(leftovers)
    }

    /// Fails if the command would choose among backups without seeing the newest.
    pub(super) fn check_sees_newest(&self) -> anyhow::Result<()> {
        let Some(why) = &self.superseded else { return Ok(()) };
        bail!("{why}: give it the settings of that backup, or name the older ones that you mean")
    }

    /// The backup to take files from: that of this name, or else the newest one in the place.
    pub(super) fn choose(&self, name: Option<&str>) -> anyhow::Result<String> {
        name.map_or_else(|| self.check_sees_newest(), |_| Ok(()))?;
        self.find(name)
    }

    /// The backup of this name, or else the newest one.
    pub(super) fn find(&self, name: Option<&str>) -> anyhow::Result<String> {
        let (mut names, path) = (self.names()?, &self.folders.shown);
        let Some(name) = name else {
            if names.last().is_some_and(|newest| !self.folders.backups.has(newest)) {
                self.drop_leftovers(&mut names, None)?;
            }
            return names.pop().with_context(|| format!("there is no backup in {path}"));
        };
        let found = names.into_iter().find(|other| other == name);
        found.with_context(|| {
            format!("there is no backup {name:?} in {path}: see `bftfs-node backup list`")
        })
    }

    /// Reads an intact file of a backup. Its signatures are not checked.
    pub(super) fn read(&self, name: &str) -> anyhow::Result<Certified> {
        let gone = || anyhow!("{} is gone", self.folders.backups.shown(name));
        any_copy(self.files_of(name), |file| self.read_file(name, &file))
            .map_err(|why| why.unwrap_or_else(gone))
    }

    pub(super) fn read_file(&self, name: &str, file: &str) -> anyhow::Result<Certified> {
        let read = || {
            let len = self.folders.backups.size(file)?;
            ensure!(len <= FILE_BYTES_MAX, "it is too long");
            let backup = decode(&self.folders.backups.read(file, 0, usize::try_from(len)?)?)?;
            // Otherwise an old backup could pass for a new one.
            ensure!(name_of(&backup) == name, "it was renamed from {}", name_of(&backup));
            Ok(backup)
        };
        read().with_context(|| format!("{} cannot be used", self.folders.backups.shown(file)))
    }

    pub(super) fn summaries(&self) -> anyhow::Result<Listed> {
        let (mut listed, mut failures) = (Listed::default(), Vec::new());
        let mut names = self.names()?;
        self.drop_leftovers(&mut names, None)?;
        for name in names {
            match self.read(&name) {
                Ok(backup) => listed.backups.push(Summary::of(&backup)),
                Err(why) => failures.push((name, why)),
            }
        }
        // In a bucket, no lock keeps `prune` away.
        let left = if failures.is_empty() { Vec::new() } else { self.names()? };
        for (_, why) in failures.iter().filter(|(name, _)| left.contains(name)) {
            let Listed { damages, unchecked, .. } = &mut listed;
            if is_unchecked(why) { unchecked } else { damages }.push(format!("{why:#}"));
        }
        self.if_reachable(Ok(listed))
    }

    /// Makes a backup of blocks that are in the packs. Returns the size of its files.
    pub(super) fn add(&self, backup: &Certified) -> io::Result<u64> {
        // Also the names of packs that a killed command has written.
        self.folders.packs.confirm_names()?;
        self.write(backup, &both_files(&name_of(backup)))
    }

    /// Writes the files that these backups lack, and the damaged ones of those in `share`. Returns
    /// their size.
    pub(super) fn mend(&self, names: &[String], share: Share) -> anyhow::Result<u64> {
        let mut bytes = 0;
        for name in names {
            let (present, mut lacking) = (self.files_of(name), both_files(name).to_vec());
            let is_damaged = |file| self.read_file(name, file).is_err_and(|it| !is_unchecked(&it));
            lacking.retain(|file| !present.contains(file));
            lacking.extend(present.iter().filter(|it| share.has(name) && is_damaged(it)).cloned());
            if !lacking.is_empty()
                && let Ok(backup) = self.read(name)
            {
                bytes += self.write(&backup, &lacking)?;
            }
        }
        self.if_reachable(Ok(bytes))
    }

    /// Each is durable before the next, so that only a loss leaves the second file alone.
    fn write(&self, backup: &Certified, files: &[String]) -> io::Result<u64> {
        let bytes = encode(backup);
        for file in files {
            self.folders.backups.write(file, &bytes)?;
            self.folders.backups.sync_names()?;
        }
        Ok((files.len() * bytes.len()) as u64)
    }

    /// Removes backups, durably, but not their blocks.
    pub(super) fn remove(&self, names: &[String]) -> io::Result<()> {
        let folder = &self.folders.backups;
        for suffix in [COPY, ""] {
            let files = names.iter().map(|name| format!("{name}{suffix}"));
            files.filter(|it| folder.has(it)).try_for_each(|it| folder.remove(&it))?;
            folder.sync_names()?;
        }
        Ok(())
    }

    /// Reads the lists of all packs.
    pub(super) fn packs(&self, purpose: Purpose) -> anyhow::Result<Packs> {
        Packs::open(&self.folders.packs, purpose)
    }

    pub(super) fn writer(&self) -> PackWriter {
        PackWriter::new(&self.folders.packs, self.pack_bytes)
    }
}

fn both_files(name: &str) -> [String; 2] {
    [name.to_owned(), format!("{name}{COPY}")]
}

pub(super) fn encode(backup: &Certified) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes(), &codec::encode(backup)].concat();
    bytes.extend_from_slice(blake3::hash(&bytes).as_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> anyhow::Result<Certified> {
    let (hashed, hash) = bytes.split_last_chunk::<32>().context("it is truncated")?;
    ensure!(blake3::hash(hashed) == *hash, "it is damaged: its hash does not match");
    let rest = hashed.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk);
    let (version, payload) = rest.context("it is not the file of a backup")?;
    let version = u32::from_le_bytes(*version);
    ensure!(
        version == VERSION,
        Unchecked(format!(
            "it has format {version}, and this program knows format {VERSION}: use a later one"
        ))
    );
    codec::decode(payload).context("it is malformed")
}
