//! The traits of [`std::io`], which use the position of an open file.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bftfs_file_client::write_bytes_max;
use bftfs_fs::Errno;

use super::{File, check_offset};

impl Read for &File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut position = self.position.lock();
        let count = self.read_at(buffer, *position)?;
        *position += count as u64;
        Ok(count)
    }
}

impl Write for &File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // One piece only: an error must not hide that an earlier piece was written.
        let count = data.len().min(write_bytes_max(&self.files.who));
        let mut position = self.position.lock();
        *position = self.put(&data[..count], (*position, self.options.append), true)?;
        Ok(count)
    }

    /// Only a [large](crate::OpenOptions::large) file has a queue.
    fn flush(&mut self) -> io::Result<()> {
        if self.options.large { Ok(self.sync_all()?) } else { Ok(()) }
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let mut position = self.position.lock();
        let target = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(distance) => position.checked_add_signed(distance),
            SeekFrom::End(distance) => self.metadata()?.size.checked_add_signed(distance),
        };
        *position = self.attempt("seek in", || Ok(check_offset(target.ok_or(Errno::EINVAL)?)?))?;
        Ok(*position)
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        (&*self).write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        (&*self).flush()
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&*self).seek(to)
    }
}
