//! What a restore finds in the data directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_certs::restoring::GIVE_UP;
use bftfs_proto::Digest;
use bftfs_store::disk::IdentityFile;
use bftfs_store::{DataError, Owner, system};

/// How the name of a directory with former data begins.
const ASIDE: &str = "before-restore-";

/// The id of the cluster whose data this is.
pub(super) fn cluster_of(data: &Path) -> Option<Digest> {
    match IdentityFile::read(&system::disk(data), &Owner { cluster: Digest::ZERO, replica: 0 }) {
        Err(DataError::Foreign { found, .. }) => Some(found.cluster),
        _ => None,
    }
}

/// Whether a replica has made this. Its operator may keep backups, keys or cold packs beside it.
fn is_data(name: &str) -> bool {
    let name = name.strip_suffix(".new").or_else(|| name.strip_suffix(".next")).unwrap_or(name);
    let is_hash = |it: &str| it.len() == 32 && it.bytes().all(|it| it.is_ascii_hexdigit());
    matches!(name, "identity" | "kept" | "journal" | "store" | "evidence" | "catalogs")
        || matches!(name, "parting" | "parting.toml" | "promises-ended" | "restored.txt")
        || name.strip_prefix("backup-key-").is_some_and(is_hash)
        || name.strip_prefix("backup-place-").is_some_and(is_hash)
        || name.ends_with(".sock")
}

/// What a replica has made in this directory, with `identity` last.
fn data_in(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|it| Ok(it?.file_name())).collect::<io::Result<Vec<_>>>()?;
    let mut names = Vec::from_iter(names.into_iter().filter_map(|it| it.into_string().ok()));
    names.retain(|name| is_data(name));
    names.sort_by_cached_key(|name| (name == "identity", name.clone()));
    Ok(names)
}

fn aside(data: &Path, cluster: Digest) -> PathBuf {
    data.join(format!("{ASIDE}{cluster:?}"))
}

/// Moves the data of another cluster than `new` one level down, since `data` may be a mount point.
pub(super) fn set_aside(data: &Path, new: Digest) -> Result<()> {
    let Some(old) = cluster_of(data).filter(|old| *old != new) else { return Ok(()) };
    let (disk, aside) = (system::disk(data), aside(data, old));
    let _lock = disk.lock().context("stop the replica, and repeat this command")?;
    // Until `identity` has moved, a repeated command goes on here.
    let names = data_in(data)?;
    let failed = || format!("cannot move the former data to {}", aside.display());
    fs::create_dir_all(&aside).with_context(failed)?;
    for name in names {
        let to = aside.join(&name);
        ensure!(to.symlink_metadata().is_err(), "{} is in the way: move it", to.display());
        fs::rename(data.join(name), to).and_then(|()| disk.sync_names()).with_context(failed)?;
    }
    eprintln!("The former data is in {}, until you remove it", aside.display());
    Ok(())
}

/// Returns an error if a restore has moved data of this cluster, and it is not back yet.
pub(super) fn refuse_if_aside(data: &Path, cluster: Digest) -> Result<()> {
    let aside = aside(data, cluster);
    let Some(moved) = data_in(&aside).ok().filter(|it| !it.is_empty()) else { return Ok(()) };
    let is_moved = |name: &str| moved.iter().any(|it| it == name);
    let is_whole = ["identity", "journal", "store"].into_iter().all(is_moved);
    let present = cluster_of(data);
    // Left there, the copy would one day be taken for the replica's present data.
    ensure!(
        !is_moved("identity") || present != Some(cluster),
        "nothing was changed: {} has this replica's data from before a restore. If you have copied \
         it back, move that directory out of {}",
        aside.display(),
        data.display()
    );
    let mut others = data_in(data)?;
    // After an interrupted move, in either direction, the rest is the replica's own.
    others.retain(|name| is_whole || present.is_some_and(|it| it != cluster) || is_moved(name));
    let first = match others.join(" ") {
        names if names.is_empty() => names,
        names => format!("move {names} out of {}. Then ", data.display()),
    };
    bail!(
        "nothing was changed: the cluster file has an id that `restore` has replaced here. If the \
         restored cluster has run, install its cluster file. To give the restore up, {first}move \
         back all that is in {}, and remove that directory: {GIVE_UP}",
        aside.display()
    )
}

/// How many restores have left former data in this directory, if it is a replica's and readable.
pub(super) fn count_aside(data: &Path) -> Option<u64> {
    let names: Vec<_> = fs::read_dir(data).ok()?.flatten().map(|it| it.file_name()).collect();
    let aside = names.iter().filter(|name| name.as_encoded_bytes().starts_with(ASIDE.as_bytes()));
    names.contains(&"identity".into()).then(|| aside.count() as u64)
}
