//! A pipe between processes and their log file, whose reader can stand still as a log service may.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use parking_lot::{Condvar, Mutex};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags};
use rustix::io::retry_on_intr;

/// What fills the pipe. It is left out of the file.
const FILLER: u8 = 0;

/// The end that is written. The reader goes on until the last process has closed it.
#[derive(Debug)]
pub struct LogPipe {
    writer: PipeWriter,
    reader: Arc<Reader>,
}

#[derive(Debug, Default)]
struct Reader {
    is_stalled: Mutex<bool>,
    resumed: Condvar,
}

impl LogPipe {
    /// Starts a thread that appends to the file `log` what comes through the pipe.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn to(log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        let ((pipe, writer), reader) = (io::pipe()?, Arc::new(Reader::default()));
        let shared = Arc::clone(&reader);
        thread::spawn(move || shared.copy(pipe, log));
        Ok(Self { writer, reader })
    }

    /// A path under which other processes can open it.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.writer.as_raw_fd()).into()
    }

    /// Stops reading and fills the pipe, so that the next write blocks.
    ///
    /// # Errors
    /// If the pipe cannot be written.
    pub fn stall(&self) -> io::Result<()> {
        *self.reader.is_stalled.lock() = true;
        // It is opened anew, so that the descriptors of the others still block.
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut pipe = File::from(rustix::fs::open(self.path(), flags, Mode::empty())?);
        for filler in [&[FILLER; 4096][..], &[FILLER]] {
            let error = std::iter::repeat_with(|| pipe.write(filler)).find_map(Result::err);
            error.filter(|error| error.kind() != io::ErrorKind::WouldBlock).map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Reads again.
    pub fn resume(&self) {
        *self.reader.is_stalled.lock() = false;
        self.reader.resumed.notify_one();
    }
}

impl Drop for LogPipe {
    fn drop(&mut self) {
        self.resume();
    }
}

impl Reader {
    fn copy(&self, mut pipe: PipeReader, mut log: File) -> io::Result<()> {
        loop {
            retry_on_intr(|| poll(&mut [PollFd::new(&pipe, PollFlags::IN)], None))?;
            let (mut is_stalled, mut bytes) = (self.is_stalled.lock(), vec![0; 1 << 16]);
            self.resumed.wait_while(&mut is_stalled, |is_stalled| *is_stalled);
            let length = pipe.read(&mut bytes)?;
            drop(is_stalled);
            if length == 0 {
                return Ok(());
            }
            bytes.truncate(length);
            bytes.retain(|byte| *byte != FILLER);
            log.write_all(&bytes)?;
        }
    }
}
