//! The backups that one key opens, or the plain ones, among the others in the same place.
//!
//! Each key has a folder of its own. So a wrong key finds nothing, and cannot take it for damage.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use tracing::warn;

use super::directory::{Directory, Ordered, in_order};
use super::encrypted::Cipher;
use super::folder::{Access, Place};
use super::key::{Key, is_id};
use super::local::Local;
use super::packs::{PACK_BYTES, sentinel};
use super::records::Record;
use super::{address, remote};
use crate::tools::archive::is_archive;

/// The folder with an empty file for each key that was used.
pub(super) const KEYS: &str = "bftfs-keys";
/// A key's own folder has a [`KEYS`] too, with a file whose name is this and the id.
const INSIDE: &str = "folder-of-";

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
    pub(super) fn load(path: &Path, access: Access) -> anyhow::Result<Self> {
        if !path.is_file() {
            address::check(path)?;
            return Ok(Self { place: Box::new(Local(path.to_owned())), key: None });
        }
        ensure!(
            !is_archive(path),
            "{} is an archive of `bftfs-node export`, which is not signed: only `bftfs-node format \
             --import` takes it",
            path.display()
        );
        let (place, key) = remote::load(path, access)?;
        let key = key.as_deref().map(Key::parse).transpose();
        Ok(Self { place, key: key.with_context(|| format!("cannot use {}", path.display()))? })
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.id.as_str())
    }

    /// Fails if the place is itself the folder of a key, whose files would pass for damaged ones.
    fn keys(&self) -> anyhow::Result<Vec<String>> {
        let (names, place) = (self.place.names(KEYS)?, self.place.shown());
        let own = names.iter().filter_map(|name| name.strip_prefix(INSIDE));
        if let Some(id) =
            own.chain(place.trim_end_matches('/').rsplit('/').next()).find(|it| is_id(it))
        {
            bail!(
                "{place} has backups that are encrypted with the key {id}: name a file of settings \
                 with that key, and with the `directory` or `prefix` above the folder {id}"
            );
        }
        Ok(names.into_iter().filter(|name| is_id(name)).collect())
    }

    /// The newest backup of these series, and its key.
    fn newest<'a>(
        &self,
        series: impl Iterator<Item = Option<&'a str>>,
    ) -> anyhow::Result<Option<(Ordered, Option<&'a str>)>> {
        let mut newest = None;
        for id in series {
            newest = newest.max(self.backups(id)?.pop().map(|backup| (backup, id)));
        }
        Ok(newest)
    }

    fn backups(&self, id: Option<&str>) -> anyhow::Result<Vec<Ordered>> {
        Ok(in_order(self.place.names(&(below(id) + "backups"))?))
    }

    /// Waits for commands that cannot run at the same time.
    pub(super) fn open(&self, access: Access) -> anyhow::Result<Directory> {
        let superseded = if access == Access::Create { None } else { self.look_around(access)? };
        let mut folders = self.place.open(&below(self.id()), access)?;
        [folders.backups.cipher, folders.packs.cipher] =
            ["backups", "packs"].map(|folder| Some(Cipher { folder, key: self.key.clone()? }));
        Ok(Directory { folders, pack_bytes: PACK_BYTES, superseded })
    }

    /// Fails if all backups need other settings. Returns a warning if the newest does.
    fn look_around(&self, access: Access) -> anyhow::Result<Option<String>> {
        let keys = self.keys()?;
        let all = keys.iter().map(|id| Some(&id[..])).chain([None]);
        let Some((newest, id)) = self.newest(all.filter(|id| *id != self.id()))? else {
            return Ok(None);
        };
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

    /// Refuses a place that has had backups and is empty. It is probably a bare mount point.
    pub(super) fn check_present(&self, data: &Path) -> anyhow::Result<()> {
        let records = [Record::Place, Record::Key];
        if records.iter().all(|record| record.read(data, &*self.place).is_empty()) {
            return Ok(());
        }
        for folder in [KEYS, "backups", "packs"] {
            if !self.place.names(folder)?.is_empty() {
                return Ok(());
            }
        }
        let advice = match self.place.directory() {
            Some(_) => "mount its disk",
            None => "find out who has deleted the objects",
        };
        bail!(
            "{} has had backups of this replica, and is empty now: {advice}. To begin again there \
             with a full backup, add --new-series",
            self.place.shown()
        )
    }

    /// Refuses a backup without a key where one was used, and with another key unless `is_new`.
    /// It also asks the data directory, since the keeper of the place can delete anything.
    pub(super) fn check_key(&self, data: &Path, is_new: bool) -> anyhow::Result<()> {
        let keys = self.keys()?;
        let newest = self.newest(keys.iter().map(|id| Some(&id[..])))?.and_then(|(_, id)| id);
        let mut used = Record::Key.read(data, &*self.place);
        used.extend(newest.map(str::to_owned));
        if used.is_empty() && !keys.iter().any(|id| Some(&id[..]) == self.id()) {
            used.clone_from(&keys);
        }
        let other = used.iter().find(|id| Some(&id[..]) != self.id());
        let Some(used) = other.filter(|_| !is_new || self.key.is_none()) else { return Ok(()) };
        let place = self.place.shown();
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
            self.place.touch(&format!("{id}/{KEYS}"), &format!("{INSIDE}{id}"))?;
            self.place.touch(KEYS, id)?;
            warn!("only the key {id} opens these backups: keep a copy of it on another machine");
        }
        Record::Key.write(data, &*self.place, id)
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
