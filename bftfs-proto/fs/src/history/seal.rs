//! The owner of a retained file makes it final, if it is as the owner has seen it (decision 0073).

use alloc::format;
use alloc::string::String;

use super::retention::{Retained, permit};
use super::{RetainedDirectory, age, keys};
use crate::attributes::{FileType, Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Inode};
use crate::operation::{Outcome, Response, SetAttributes};
use crate::state::Writer;

/// A name is not final if its period ends so soon.
const LASTING_SECS_MIN: u64 = 600;

/// The value that seals a file with this ctime when it is set as [`super::RETENTION_XATTR`].
#[must_use]
pub fn seal_value(ctime: Time) -> String {
    format!("sealed ctime={}.{:09}", ctime.sec, ctime.nsec)
}

impl Writer<'_> {
    /// Ends the grace of a file, and freezes a regular one. ERANGE if its name could soon be
    /// removed, and ENODATA unless the value has its ctime: Linux would make EOPNOTSUPP of EAGAIN.
    pub(crate) fn seal(
        &mut self,
        (ino, inode): (Ino, &Inode),
        retained: Retained,
        value: &[u8],
    ) -> Outcome {
        if value != seal_value(inode.ctime).as_bytes() {
            return Err(if value.starts_with(b"sealed ") { Errno::ENODATA } else { Errno::EINVAL });
        }
        let RetainedDirectory { period_secs, .. } =
            layout::load(self.tree, &keys::top(retained.top)).expect("the top is removed last");
        let since = retained.since.unwrap_or_else(|| self.age());
        let has_names = inode.is_directory() && inode.size > 0;
        let soon = self.age().saturating_add(LASTING_SECS_MIN);
        if !has_names && age::deadline(since, period_secs) <= soon {
            return Err(Errno::ERANGE);
        }
        let is_regular = inode.kind == FileType::Regular;
        let has_grace = self.reader().grace(ino).is_some_and(|(_, until)| self.now < until);
        if !has_grace && (retained.is_frozen || !is_regular) {
            return Ok(Response::Done);
        }
        permit(self.who.owns(inode))?;
        let mode = is_regular.then_some(u32::from(inode.mode & 0o7555));
        self.setattr(ino, &SetAttributes { mode, ..SetAttributes::default() }, false)?;
        self.save_retained(ino, Retained { since: Some(since), is_frozen: is_regular, ..retained });
        self.end_making(ino);
        Ok(Response::Done)
    }
}
