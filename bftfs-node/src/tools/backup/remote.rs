//! Backups in an S3 bucket (decision 0041). Its objects are the files of a directory of backups.

mod ahead;
mod doomed;
mod folder;
mod holder;
mod lock;
mod retry;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_node_server::bucket::objects::{ObjectCalls, S3Objects};

use self::doomed::DoomedPacks;
use self::folder::BucketFolder;
use self::lock::Lock;
use self::retry::Retrying;
use super::folder::{ARCHIVE, Access, Folders};

fn connect(settings: &Path) -> anyhow::Result<Arc<dyn ObjectCalls>> {
    let objects = S3Objects::open(settings).map_err(|why| {
        let path = settings.display();
        anyhow!("{path} is a file, but no bucket can be opened with it: {why:#}. {ARCHIVE}")
    })?;
    Ok(Arc::new(objects))
}

/// Opens and locks the bucket that a file of settings names.
pub(super) fn open(settings: &Path, access: Access) -> anyhow::Result<Folders> {
    let lock = Lock::new(Retrying::new(connect(settings)?));
    lock.release_on_signal().context("cannot handle signals")?;
    open_with(lock, access)
}

#[cfg(test)]
pub(super) fn open_objects(
    objects: Arc<dyn ObjectCalls>,
    access: Access,
) -> anyhow::Result<Folders> {
    open_with(Lock::new(Retrying::new(objects)), access)
}

fn open_with(lock: Arc<Lock>, access: Access) -> anyhow::Result<Folders> {
    let (bucket, shown) = (&lock.bucket, lock.bucket.objects.shown().to_owned());
    ensure!(
        access == Access::Create
            || !bucket.list("backups")?.is_empty()
            || !bucket.list("packs")?.is_empty(),
        "there is no backup in {shown}: check `bucket` and `prefix`"
    );
    lock.acquire(access).with_context(|| format!("cannot lock {shown}"))?;
    let writes = matches!(access, Access::Create | Access::Change);
    let doomed = writes.then(|| DoomedPacks::list(&lock)).transpose()?;
    let backups = BucketFolder::new(lock.clone(), "backups", None);
    let packs = BucketFolder::new(lock.clone(), "packs", doomed);
    Ok(Folders { identity: shown.clone().into(), shown, backups, packs, _lock: Box::new(lock) })
}

/// Removes these locks, and returns the others.
pub(super) fn unlock(settings: &Path, names: &[String]) -> anyhow::Result<Vec<String>> {
    lock::remove(&Retrying::new(connect(settings)?), names)
}
