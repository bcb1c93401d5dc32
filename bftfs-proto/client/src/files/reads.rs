//! Reads by path. A large one has a handle for its time, so that the file client reads ahead.

use std::path::Path;

use bftfs_fs::{Errno, Ino, Operation, READ_BYTES_MAX};

use super::{Cause, File, Files, OpenOptions, TOUCH, data_in, open_to_read};

const PIECE_BYTES: u64 = READ_BYTES_MAX as u64;

impl Files {
    /// See [`Self::read_at`].
    pub(super) fn read_range(
        &self,
        path: &Path,
        offset: u64,
        length: u64,
    ) -> Result<Vec<u8>, Cause> {
        let (found, mut contents) = (self.find_readable(path)?, Vec::new());
        let (ino, expected) = (found.ino, found.size.saturating_sub(offset).min(length));
        let mut file = if expected > PIECE_BYTES { self.open_found(path, ino)? } else { None };
        loop {
            let done = contents.len() as u64;
            let length = u32::try_from(length - done).unwrap_or(u32::MAX).min(READ_BYTES_MAX);
            let offset = offset.saturating_add(done);
            // Each change voids all that was read ahead, so a log that grows would be fetched many
            // times over. The cache has the answer for as long as there is none.
            if file.is_some() && self.attributes(Operation::Getattr { ino })?.ctime != found.ctime {
                file = None;
            }
            let data = if let Some(file) = &file {
                let ahead = expected.saturating_sub(done + PIECE_BYTES).div_ceil(PIECE_BYTES);
                file.read_piece(offset, length, usize::try_from(ahead).unwrap_or(usize::MAX))?
            } else {
                data_in(self.ask(Operation::Read { ino, offset, length, touch: TOUCH }))?
            };
            contents.extend_from_slice(&data);
            if data.len() < READ_BYTES_MAX as usize {
                return Ok(contents);
            }
        }
    }

    /// `None` if the file has lost its name, and the replicas do not keep it for this client. It
    /// may still be read.
    fn open_found(&self, path: &Path, ino: Ino) -> Result<Option<File>, Cause> {
        match self.open_by(path, open_to_read(ino), OpenOptions::new().read(true)) {
            Err(Cause::Refused(Errno::ESTALE)) => Ok(None),
            opened => opened.map(Some),
        }
    }
}
