//! Writes that bypass the page cache (`O_DIRECT`), for data that is synced soon and seldom read.

use std::io::{self, ErrorKind};

use tracing::debug;

use super::files::{Disk, DiskFile};
use crate::device::{DeviceFile, OpenMode};

/// The address, offset and length of a direct write are multiples of this, in bytes.
pub(crate) const ALIGNMENT: usize = 4096;
/// Shorter writes gain little. Tests have small files, and must mix both kinds of write.
const DIRECT_BYTES_MIN: usize = if cfg!(test) { 3 * ALIGNMENT } else { 64 << 10 };

/// Reusable memory for direct writes.
#[derive(Debug, Default)]
pub(crate) struct AlignedBuffer(Vec<u8>);

impl AlignedBuffer {
    /// Returns `len` aligned bytes: zeros, or what an earlier use left.
    pub(crate) fn get(&mut self, len: usize) -> &mut [u8] {
        if self.0.len() < len + ALIGNMENT {
            self.0 = vec![0; len.next_power_of_two() + ALIGNMENT];
        }
        let start = self.0.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        &mut self.0[start..start + len]
    }
}

/// A second descriptor of a [`DiskFile`] for direct writes, unless it gets none.
#[derive(Debug)]
pub(crate) struct Direct(Option<Box<dyn DeviceFile>>);

impl Disk {
    /// Opens a file again for [`Self::write_pages`].
    pub(crate) fn direct(&self, file: &DiskFile) -> Direct {
        let open = || self.device().open(file.path(), OpenMode::Direct);
        // Without syncs the agreement's thread writes, and a direct write waits for the disk.
        Direct(self.is_synced().then(open).and_then(|it| it.inspect_err(|e| refused(file, e)).ok()))
    }

    /// Like [`DiskFile::write`], but long writes bypass the page cache where that is allowed.
    /// They still need [`Self::sync`]. `pages` and `at` must be [aligned](ALIGNMENT).
    pub(crate) fn write_pages(
        &self,
        file: &DiskFile,
        direct: &mut Direct,
        pages: &[u8],
        at: u64,
    ) -> io::Result<()> {
        if let Some(descriptor) = direct.0.as_ref().filter(|_| pages.len() >= DIRECT_BYTES_MIN) {
            match descriptor.write_parts(&[pages], at) {
                Err(error) if is_refusal(&error) => refused(file, &error),
                result => return result,
            }
            direct.0 = None;
        }
        file.write(pages, at)
    }

    /// Writes `parts` one behind the other, at any offset. Whole pages go to
    /// [`Self::write_pages`], and both ends through the page cache.
    pub(crate) fn write_uncached(
        &self,
        file: &DiskFile,
        direct: &mut Direct,
        buffer: &mut AlignedBuffer,
        parts: &[&[u8]],
        at: u64,
    ) -> io::Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if direct.0.is_none() || len < DIRECT_BYTES_MIN + 2 * ALIGNMENT {
            return file.write_parts(parts, at);
        }
        let skip = usize::try_from(at % ALIGNMENT as u64).expect("it is less than a page");
        let (bytes, base, mut end) = (buffer.get(skip + len), at - skip as u64, skip);
        for part in parts {
            bytes[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        }
        let (first, last) = (skip.next_multiple_of(ALIGNMENT), end - end % ALIGNMENT);
        file.write(&bytes[skip..first], at)?;
        self.write_pages(file, direct, &bytes[first..last], base + first as u64)?;
        file.write(&bytes[last..], base + last as u64)
    }
}

/// Whether the file system takes no direct writes, or needs a larger alignment.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

fn refused(file: &DiskFile, error: &io::Error) {
    debug!("{} is written through the page cache: {error}", file.path().display());
}
