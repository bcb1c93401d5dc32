//! The mounts of this namespace, from proc_pid_mountinfo(5). Only `resolve` asks a file system.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf, absolute};

/// A FUSE mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mounted {
    pub(crate) point: PathBuf,
    /// `MAJOR:MINOR`. Bind mounts have the same.
    pub(crate) device: String,
    /// Its type is `fuse.bftfs`.
    pub(crate) is_bftfs: bool,
    /// Who mounted it.
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// A mount of any kind. Its names need not be text.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// The mount that it is on.
    pub(crate) parent: u64,
    /// `MAJOR:MINOR`.
    pub(crate) device: String,
    /// The directory of the file system that it shows.
    pub(crate) root: PathBuf,
    pub(crate) point: PathBuf,
    /// Its own options, such as `ro` and `noexec`.
    pub(crate) flags: Vec<u8>,
    /// The type of the file system, and its options.
    pub(crate) kind: Vec<u8>,
    pub(crate) options: Vec<u8>,
}

/// All mounts, the oldest first.
pub(crate) fn entries() -> io::Result<Vec<Entry>> {
    Ok(parse(&std::fs::read("/proc/self/mountinfo")?))
}

/// The last of these mounts on a path, which hides the earlier ones.
pub(crate) fn topmost<'a>(entries: &'a [Entry], point: &Path) -> Option<&'a Entry> {
    entries.iter().rfind(|entry| entry.point == point)
}

/// All FUSE mounts, the oldest first.
pub(crate) fn all() -> io::Result<Vec<Mounted>> {
    Ok(entries()?.into_iter().filter_map(fuse).collect())
}

/// The last FUSE mount on a path without symbolic links.
pub(crate) fn find(point: &Path) -> io::Result<Mounted> {
    let found = all()?.into_iter().rfind(|mounted| mounted.point == point);
    found.ok_or_else(|| io::Error::other("it is not the mount point of a bftfs mount"))
}

/// The mount on a path. Links are resolved only if that is needed, since it may ask the mount.
pub(crate) fn resolve(point: &Path) -> io::Result<Mounted> {
    find(&absolute(point)?).or_else(|_| find(&point.canonicalize()?))
}

pub(crate) fn parse(table: &[u8]) -> Vec<Entry> {
    table.split(|byte| *byte == b'\n').filter_map(entry).collect()
}

fn entry(line: &[u8]) -> Option<Entry> {
    let mut fields = line.split(|byte| *byte == b' ');
    let mut text = || str::from_utf8(fields.next()?).ok();
    let (id, parent, device) = (text()?.parse().ok()?, text()?.parse().ok()?, text()?.to_owned());
    let (root, point) = (unescape(fields.next()?), unescape(fields.next()?));
    let flags = fields.next()?.to_vec();
    let mut rest = fields.skip_while(|field| *field != b"-");
    let (kind, options) = (rest.nth(1)?.to_vec(), rest.nth(1)?.to_vec());
    Some(Entry { id, parent, device, root, point, flags, kind, options })
}

fn fuse(entry: Entry) -> Option<Mounted> {
    let Entry { device, point, kind, options, .. } = entry;
    let options = String::from_utf8_lossy(&options);
    let number = |key| options.split(',').find_map(|word| word.strip_prefix(key)?.parse().ok());
    let (uid, gid) = (number("user_id=")?, number("group_id=")?);
    Some(Mounted { point, device, is_bftfs: kind == b"fuse.bftfs", uid, gid })
}

/// The kernel writes blanks and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend_from_slice(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_gives_the_path_the_device_and_the_owner() {
        let line =
            b"9 1 0:57 / /a\\040b\\134\xff rw shared:1 - fuse.bftfs - rw,user_id=5,group_id=6";
        let point = OsString::from_vec(b"/a b\\\xff".to_vec()).into();
        let expected = Mounted { point, device: "0:57".into(), is_bftfs: true, uid: 5, gid: 6 };
        let parse = |line: &[u8]| entry(line).and_then(fuse);
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b"22 1 0:21 / /proc rw - proc proc rw"), None);
        assert_eq!(parse(b""), None);
    }
}
