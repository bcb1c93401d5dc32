//! The names in a directory, also if pages are lost. The tree has each name twice: by its cookie
//! for listings, and by itself for lookups. Either stands in for the other.

use bftfs_fs::{Attributes, Errno, Ino, READDIR_BYTES_MAX};
use bytes::Bytes;

use super::files::Files;
use crate::tools::scratch::{Scratch, ScratchError, Values};

/// The cookie of `..`, after which the names of a directory begin.
const COOKIE_PARENT: u64 = 2;
/// Only a forged name is longer.
const NAME_BYTES_MAX: usize = 255;
/// The smallest listing in which any name fits. One that meets a lost page fails as a whole.
const READDIR_BYTES_MIN: u32 = 280;

/// A name, and its file unless that has to be looked up.
pub(super) type Named = (Bytes, Option<Ino>);

pub(super) struct Names {
    /// Sorted, and not checked.
    pub(super) found: Values<Named>,
    /// Why there may be more.
    pub(super) loss: Option<anyhow::Error>,
}

fn is_damage(error: &anyhow::Error) -> bool {
    !error.is::<Errno>() && !error.is::<ScratchError>()
}

fn key(name: &[u8], cookie: u64) -> Vec<u8> {
    [name.get(..NAME_BYTES_MAX).unwrap_or(name), &[0], &cookie.to_be_bytes()].concat()
}

pub(super) fn names(files: &Files, ino: Ino) -> anyhow::Result<Names> {
    let (mut names, mut next) = (Scratch::new(), Some(COOKIE_PARENT));
    while let Some(cookie) = next {
        let (entries, later) = match files.entries(ino, cookie, READDIR_BYTES_MAX) {
            Err(error) if is_damage(&error) => return salvage(files, ino, error),
            other => other?,
        };
        for entry in entries {
            names.set(&key(&entry.name, entry.cookie), &(entry.name, Some(entry.ino)))?;
        }
        next = later;
    }
    Ok(Names { found: names.into_values()?, loss: None })
}

fn salvage(files: &Files, ino: Ino, why: anyhow::Error) -> anyhow::Result<Names> {
    let mut names = Scratch::<Named>::new();
    let add = |name: Bytes| Ok(names.set(&key(&name, 0), &(name, None))?);
    let is_whole = files.present_names(ino, add).is_ok();
    let read = |cookie| files.entries(ino, cookie, READDIR_BYTES_MIN);
    let mut next = (!is_whole).then_some(COOKIE_PARENT);
    while let Some(cookie) = next {
        let skip = |_| (Vec::new(), after_gap(cookie, |later| read(later).is_ok()));
        let (entries, later) = read(cookie).unwrap_or_else(skip);
        for entry in entries {
            names.set(&key(&entry.name, 0), &(entry.name, Some(entry.ino)))?;
        }
        next = later;
    }
    let loss = (!is_whole).then(|| why.context("some of the names in it"));
    Ok(Names { found: names.into_values()?, loss })
}

/// Searches for the end of the cookies from `bad` on that cannot be read.
fn after_gap(mut bad: u64, is_readable: impl Fn(u64) -> bool) -> Option<u64> {
    let mut further = (0..u64::BITS).filter_map(|bit| bad.checked_add(1 << bit));
    let mut good = further.find(|cookie| is_readable(*cookie))?;
    while good - bad > 1 {
        let middle = bad.midpoint(good);
        if is_readable(middle) { good = middle } else { bad = middle }
    }
    Some(good)
}

pub(super) fn lookup(files: &Files, parent: Ino, name: &Bytes) -> anyhow::Result<Attributes> {
    match files.lookup(parent, name.clone()) {
        Err(error) if is_damage(&error) => {
            let listed = names(files, parent)?.found.flatten().find(|(other, _)| other == name);
            files.attributes(listed.and_then(|(_, ino)| ino).ok_or(error)?)
        }
        other => other,
    }
}
