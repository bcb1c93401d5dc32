//! The mounts of this namespace, from proc_pid_mountinfo(5). No file system is asked.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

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

/// All FUSE mounts, the oldest first.
pub(crate) fn all() -> io::Result<Vec<Mounted>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// The last FUSE mount on a path without symbolic links.
pub(crate) fn find(point: &Path) -> io::Result<Mounted> {
    let found = all()?.into_iter().rfind(|mounted| mounted.point == point);
    found.ok_or_else(|| io::Error::other("it is not the mount point of a bftfs mount"))
}

fn parse(line: &[u8]) -> Option<Mounted> {
    let mut fields = line.split(|byte| *byte == b' ');
    let (device, point) = (str::from_utf8(fields.nth(2)?).ok()?, fields.nth(1)?);
    let mut rest = fields.skip_while(|field| *field != b"-");
    let (kind, options) = (rest.nth(1)?, str::from_utf8(rest.nth(1)?).ok()?);
    let number = |key| options.split(',').find_map(|word| word.strip_prefix(key)?.parse().ok());
    Some(Mounted {
        point: unescape(point),
        device: device.to_owned(),
        is_bftfs: kind == b"fuse.bftfs",
        uid: number("user_id=")?,
        gid: number("group_id=")?,
    })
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
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b"22 1 0:21 / /proc rw - proc proc rw"), None);
        assert_eq!(parse(b""), None);
    }
}
