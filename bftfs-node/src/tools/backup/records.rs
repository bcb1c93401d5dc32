//! What a replica's data directory remembers of each place of backups, whatever happens there.
//!
//! The records are symbolic links. Their owner does not matter, unlike that of a file.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context as _;

use super::folder::Place;

#[derive(Clone, Copy)]
pub(super) enum Record {
    /// The id of the key with which the replica last backed up there.
    Key,
    /// That a backup was made there.
    Place,
}

impl Record {
    /// One for each address of the place.
    fn paths(self, data: &Path, place: &dyn Place) -> impl Iterator<Item = PathBuf> {
        let stem = match self {
            Self::Key => "backup-key",
            Self::Place => "backup-place",
        };
        let hashes = place.addresses().into_iter().map(|it| blake3::hash(it.as_bytes()));
        hashes.map(move |hash| data.join(format!("{stem}-{}", &hash.to_hex()[..32])))
    }

    pub(super) fn read(self, data: &Path, place: &dyn Place) -> Vec<String> {
        let found = self.paths(data, place).filter_map(|path| fs::read_link(path).ok());
        found.map(|text| text.display().to_string()).collect()
    }

    /// Changes nothing if it has this text already.
    pub(super) fn write(self, data: &Path, place: &dyn Place, text: &str) -> anyhow::Result<()> {
        let write = |path: PathBuf| -> io::Result<()> {
            let new = path.with_extension("new");
            let _if_a_command_was_killed = fs::remove_file(&new);
            symlink(text, &new).and_then(|()| fs::rename(new, path))?;
            fs::File::open(data)?.sync_all()
        };
        let is_outdated = |it: &PathBuf| !fs::read_link(it).is_ok_and(|it| it == Path::new(text));
        self.paths(data, place).filter(is_outdated).try_for_each(write).with_context(|| {
            let (data, place) = (data.display(), place.shown());
            format!(
                "cannot record in {data} that {place} has backups: let this command write there"
            )
        })
    }
}
