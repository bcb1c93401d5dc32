//! The backups that one key opens, or the plain ones, among the others in the same place.
//!
//! Each key has a folder of its own. So a wrong key finds nothing, and cannot take it for damage.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, bail, ensure};
use tracing::warn;

use super::directory::{Directory, Ordered, in_order};
use super::encrypted::EncryptedFolder;
use super::folder::{Access, Place};
use super::key::{Key, is_id};
use super::local::Local;
use super::packs::{PACK_BYTES, sentinel};
use super::{address, remote};

/// The folder with an empty file for each key that was used.
const KEYS: &str = "keys";

#[derive(Debug)]
pub(super) struct Series {
    pub(super) place: Box<dyn Place>,
    pub(super) key: Option<Key>,
}

/// The beginning of the names of a series' folders.
fn below(id: Option<&str>) -> String {
    id.map(|id| format!("{id}/")).unwrap_or_default()
}

fn describe(id: Option<&str>) -> String {
    id.map_or_else(|| "no `encryption_key`".into(), |id| format!("the key {id}"))
}

impl Series {
    /// `path` is a directory, or a file of settings.
    pub(super) fn load(path: &Path) -> anyhow::Result<Self> {
        if !path.is_file() {
            address::check(path)?;
            return Ok(Self { place: Box::new(Local(path.to_owned())), key: None });
        }
        let (place, key) = remote::load(path)?;
        let key = key.as_deref().map(Key::parse).transpose();
        Ok(Self { place, key: key.with_context(|| format!("cannot use {}", path.display()))? })
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.id.as_str())
    }

    fn keys(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.place.names(KEYS)?.into_iter().filter(|name| is_id(name)).collect())
    }

    fn backups(&self, id: Option<&str>) -> anyhow::Result<Vec<Ordered>> {
        Ok(in_order(self.place.names(&(below(id) + "backups"))?))
    }

    /// Waits for commands that cannot run at the same time.
    pub(super) fn open(&self, access: Access) -> anyhow::Result<Directory> {
        let superseded = if access == Access::Create { None } else { self.look_around(access)? };
        let mut folders = self.place.open(&below(self.id()), access)?;
        if let Some(key) = &self.key {
            for (name, folder) in [("backups", &mut folders.backups), ("packs", &mut folders.packs)]
            {
                let (stored, key) = (folder.clone(), key.clone());
                *folder = Arc::new(EncryptedFolder { stored, name, key });
            }
        }
        Ok(Directory { folders, pack_bytes: PACK_BYTES, superseded })
    }

    /// Fails if all backups need other settings. Returns a warning if the newest does.
    fn look_around(&self, access: Access) -> anyhow::Result<Option<String>> {
        let (keys, mut newest) = (self.keys()?, None);
        for id in keys.iter().map(|id| Some(&id[..])).chain([None]).filter(|id| *id != self.id()) {
            newest = newest.max(self.backups(id)?.pop().map(|backup| (backup, id)));
        }
        let Some((newest, id)) = newest else { return Ok(None) };
        let own = self.backups(self.id())?.pop();
        if own.as_ref() >= Some(&newest) {
            return Ok(None);
        }
        let why = format!(
            "the newest backup in {} was made with {}, and this command was given {}",
            self.place.shown(),
            describe(id),
            describe(self.id())
        );
        let packs = || self.place.names(&(below(self.id()) + "packs"));
        ensure!(
            own.is_some() || access == Access::Change && !packs()?.is_empty(),
            "{why}: name a file with the settings of that backup"
        );
        warn!("{why}: it sees only older backups");
        Ok(Some(why))
    }

    /// A symbolic link to the id of the key with which the replica last backed up to this place.
    /// Its owner does not matter, unlike that of a file in a data directory.
    fn record(&self, data: &Path) -> PathBuf {
        let name = blake3::hash(self.place.address().as_bytes());
        data.join(format!("backup-key-{}", &name.to_hex()[..32]))
    }

    /// Refuses a backup without a key where one was used, and with another key unless `is_new`.
    /// The data directory has the last word, since the keeper of the place can delete anything.
    pub(super) fn check_key(&self, data: &Path, is_new: bool) -> anyhow::Result<()> {
        let used = match fs::read_link(self.record(data)) {
            Ok(id) => vec![id.display().to_string()],
            Err(_) => self.keys()?,
        };
        if used.is_empty() || self.id().is_some_and(|id| is_new || used.iter().any(|it| it == id)) {
            return Ok(());
        }
        let (place, used) = (self.place.shown(), used.join(" or "));
        let other = match self.key {
            Some(_) => "To begin again with the new key and a full backup, add --new-series",
            None => "Backups that are not encrypted need another directory or `prefix`",
        };
        bail!(
            "backups to {place} are encrypted with the key {used}, and this command was given {}: \
             name a file of settings with that `encryption_key`. {other}",
            describe(self.id())
        )
    }

    /// Records the key for [`Self::check_key`], before its first backup.
    pub(super) fn note_key(&self, data: &Path) -> anyhow::Result<()> {
        let Some(id) = self.id() else { return Ok(()) };
        if !self.keys()?.iter().any(|it| it == id) {
            self.place.touch(KEYS, id)?;
            warn!("only the key {id} opens these backups: keep a copy of it on another machine");
        }
        let record = self.record(data);
        let write = || -> io::Result<()> {
            let new = record.with_extension("new");
            let _if_a_command_was_killed = fs::remove_file(&new);
            symlink(id, &new).and_then(|()| fs::rename(new, &record))?;
            fs::File::open(data)?.sync_all()
        };
        if !fs::read_link(&record).is_ok_and(|known| known == Path::new(id))
            && let Err(why) = write()
        {
            let data = data.display();
            warn!("cannot record in {data} that these backups must stay encrypted: {why}");
        }
        Ok(())
    }

    /// The plain backups beside encrypted ones, with a warning for whatever is left of any.
    pub(super) fn plain_backups(&self) -> anyhow::Result<Vec<String>> {
        if self.key.is_none() {
            return Ok(Vec::new());
        }
        let names = Vec::from_iter(self.backups(None)?.into_iter().map(|backup| backup.name));
        let (place, sentinel) = (self.place.shown(), sentinel::files().hash);
        let advice = "with `bftfs-node backup prune --compact`, and without `encryption_key`";
        if !names.is_empty() {
            let names = names.join(" ");
            warn!("{place} also has backups that are not encrypted: {names}. Remove them {advice}");
        } else if self.place.names("packs")?.iter().any(|name| !name.starts_with(&sentinel)) {
            warn!("{place} also has packs that are not encrypted. Remove them {advice}");
        }
        Ok(names)
    }
}
