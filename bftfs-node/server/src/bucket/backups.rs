//! The settings of backups.

use std::path::Path;

use anyhow::{bail, ensure};

use super::s3::S3;
use super::settings::{ColdSettings, Place};
use super::{Backend, Bucket};

/// The settings of backups: a file like that of `--cold`.
#[derive(Debug)]
pub struct BackupSettings(ColdSettings);

impl BackupSettings {
    /// Reads the file.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let settings = ColdSettings::read(path)?;
        ensure!(
            settings.encrypt != Some(true) || settings.encryption_key.is_some(),
            "`encrypt` is for cold packs: for backups, add the line that `bftfs-node backup \
             new-key` prints"
        );
        Ok(Self(settings))
    }

    /// Fails if a new backup would leak. Those that exist can be read with any settings. `path` is
    /// their file.
    pub fn check_for_backing_up(&self, path: &Path) -> anyhow::Result<()> {
        let (Self(settings), shown) = (self, path.display());
        ensure!(
            !settings.encrypts() || settings.encryption_key.is_some(),
            "{shown} has no `encryption_key`, so the owner of the bucket could read all files. Run \
             `bftfs-node backup new-key >>{shown}`, and keep a copy of that file on another \
             machine. For backups that are not encrypted, add the line `encrypt = false`"
        );
        settings.check_private(path)
    }

    /// The directory that they name in place of a bucket.
    pub fn directory(&self) -> Option<&Path> {
        if let Place::Directory(path) = &self.0.place { Some(path) } else { None }
    }

    /// The key, as it is written.
    pub fn encryption_key(&self) -> Option<&str> {
        self.0.encryption_key.as_ref().map(|key| key.0.as_str())
    }

    /// Prepares for calls, each of which is one attempt. It does not touch the network.
    pub fn open(&self) -> anyhow::Result<Bucket> {
        let place = &self.0.place;
        let Place::S3(server) = place else { bail!("it names the directory {place}") };
        let bucket = Bucket::start(place, Backend::S3(S3::for_backups(server)?))?;
        Ok(Bucket { names_calls: false, ..bucket })
    }
}
