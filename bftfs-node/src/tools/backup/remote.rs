//! Backups in an S3 bucket (decision 0041). Its objects are the files of a directory of backups.

mod ahead;
mod doomed;
mod folder;
mod holder;
mod lock;
mod retry;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bftfs_node_server::bucket::BackupSettings;
use bytes::Bytes;

use self::doomed::DoomedPacks;
use self::folder::BucketFolder;
use self::lock::Lock;
use self::retry::Retrying;
use super::folder::{Access, Folder, Folders, Place};
use super::local::Local;

/// Reads a file of settings. Returns its place, and its key as it is written.
pub(super) fn load(
    path: &Path,
    access: Access,
) -> anyhow::Result<(Box<dyn Place>, Option<String>)> {
    let settings = read(path)?;
    if access == Access::Create {
        settings.check_for_backing_up(path)?;
    }
    let place: Box<dyn Place> = match settings.directory() {
        Some(directory) => Box::new(Local(directory.to_owned())),
        None => {
            let lock = Lock::new(connect(path, &settings)?);
            lock.release_on_signal().context("cannot handle signals")?;
            Box::new(lock)
        }
    };
    Ok((place, settings.encryption_key().map(str::to_owned)))
}

fn read(path: &Path) -> anyhow::Result<BackupSettings> {
    BackupSettings::load(path).with_context(|| unusable(path))
}

fn connect(path: &Path, settings: &BackupSettings) -> anyhow::Result<Retrying> {
    Ok(Retrying::new(settings.open().with_context(|| unusable(path))?, std::thread::sleep))
}

fn unusable(path: &Path) -> String {
    format!("cannot use {} as the settings of backups", path.display())
}

#[cfg(test)]
pub(super) fn place_of(
    objects: impl bftfs_store::bucket::BucketCalls + 'static,
    pause: impl Fn(std::time::Duration) + Send + Sync + 'static,
) -> Box<dyn Place> {
    Box::new(Lock::new(Retrying::new(objects, pause)))
}

impl Place for Arc<Lock> {
    fn shown(&self) -> String {
        self.bucket.objects.to_string()
    }

    fn names(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.bucket.list(folder)?.into_keys().collect())
    }

    fn touch(&self, folder: &str, name: &str) -> anyhow::Result<()> {
        let key = format!("{folder}/{name}");
        Ok(self.bucket.require(("write", &key), || self.bucket.objects.put(&key, Bytes::new()))?)
    }

    fn open(&self, below: &str, access: Access) -> anyhow::Result<Folders> {
        let shown = self.shown();
        let [backups, packs] = ["backups", "packs"].map(|name| format!("{below}{name}"));
        ensure!(
            access == Access::Create
                || !self.names(&backups)?.is_empty()
                || !self.names(&packs)?.is_empty(),
            "there is no backup in {shown}: check `bucket`, `prefix` and `encryption_key`"
        );
        self.acquire(access).with_context(|| format!("cannot lock {shown}"))?;
        let writes = matches!(access, Access::Create | Access::Change);
        let doomed = writes.then(|| DoomedPacks::list(self)).transpose()?;
        let backups = Folder::plain(BucketFolder::new(self.clone(), backups, None));
        let packs = Folder::plain(BucketFolder::new(self.clone(), packs, doomed));
        let lock = Box::new(self.clone());
        let identity = format!("{shown}/{below}").trim_end_matches('/').into();
        Ok(Folders { identity, shown, backups, packs, _lock: lock })
    }
}

/// Removes these locks, and returns the others.
pub(super) fn unlock(path: &Path, names: &[String]) -> anyhow::Result<Vec<String>> {
    lock::remove(&connect(path, &read(path)?)?, names)
}
