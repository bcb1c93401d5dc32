//! What administrators ask about retention, and what a file tells its users of it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::retention::{self, Retained};
use super::schedules::day_at;
use super::terms::Terms;
use super::{Head, HistoryQuestion, RetainedDirectory, Retention, age, gathering, keys, snapshots};
use crate::attributes::{FileType, Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Inode};
use crate::level::{Feature, has};
use crate::operation::{Outcome, Response};
use crate::state::Reader;

/// In a snapshot, the [`super::RETENTION_XATTR`] of an erased file has this and a date.
pub const ERASED_AT: &str = "erased at=";
/// The end of the year 9999. RFC 3339 has no later date.
const DATE_SECS_MAX: i64 = 253_402_300_799;

fn date(time: Time) -> String {
    let secs = time.sec.clamp(0, DATE_SECS_MAX).unsigned_abs();
    format!("{}T{:02}:{:02}:{:02}Z", day_at(secs), secs / 3600 % 24, secs / 60 % 60, secs % 60)
}

impl Reader<'_> {
    pub(crate) fn ask_history(&self, question: &HistoryQuestion) -> Outcome {
        // Replicas give the same version of a snapshot's authors, however busy they are.
        if !matches!(question, HistoryQuestion::Authors { snapshot: Some(_), .. }) {
            self.note_unversioned();
        }
        let tree = self.tree;
        match *question {
            HistoryQuestion::Retention => {
                let terms =
                    retention::all(tree).map(|it| (it.ino, Terms::of(tree, it.ino).options));
                let holds = tree.prefix(keys::HOLDS).map(|(_, hold)| layout::decode(hold));
                Ok(Response::Retention(Retention {
                    terms: terms.collect(),
                    holds: holds.collect(),
                }))
            }
            HistoryQuestion::Find { ref path } => self.getattr(self.place(path)?.dentry.ino),
            HistoryQuestion::Keepers { ino } => {
                let keepers = snapshots::all(tree)
                    .filter(|taken| Reader { at: Some(taken.moment), ..*self }.inode(ino).is_ok());
                let mut keepers: Vec<_> = keepers.map(|it| (it.moment.number, it.name)).collect();
                keepers.reverse();
                Ok(Response::Snapshots(keepers))
            }
            HistoryQuestion::Authors { ino, snapshot, skip } => self.authors(ino, snapshot, skip),
            HistoryQuestion::Reservations => Ok(Response::Reservations(super::reservations(tree))),
            HistoryQuestion::Requests => Ok(self.all_requests(question.level())),
            HistoryQuestion::RequestsUpTo(level) => Ok(self.all_requests(level)),
            HistoryQuestion::Expired { directory, after, older_than_secs } => {
                self.expired(directory, after, older_than_secs)
            }
            HistoryQuestion::Paths { ref directories } => self.paths_of(directories),
            HistoryQuestion::Succession { after } => Ok(self.succession(after)),
            HistoryQuestion::Names { after, last, until, with_live, ref known } => {
                Ok(self.names((after, last), until, with_live, known))
            }
            HistoryQuestion::Erasure { ref files } => self.erasure(files),
            HistoryQuestion::Awaited => Ok(Response::Found(gathering::awaited(tree))),
        }
    }

    /// The value of [`super::RETENTION_XATTR`].
    pub(crate) fn retention_xattr(&self, ino: Ino, inode: &Inode) -> Outcome {
        // A holder does not know the level, but it has no retained file.
        if self.reach.is_shared() && !has(self.tree, Feature::RetentionAttribute) {
            return Err(Errno::EOPNOTSUPP);
        }
        self.note_unversioned();
        if let Some(time) = self.erased(ino) {
            return Ok(Response::Data(format!("{ERASED_AT}{}", date(time)).into_bytes().into()));
        }
        let retained = self.retained(ino).filter(|_| self.at.is_none() && inode.nlink > 0);
        let Retained { top, since, is_frozen } = retained.ok_or(Errno::ENODATA)?;
        let RetainedDirectory { period_secs, .. } =
            layout::load(self.tree, &keys::top(top)).expect("the top is removed last");
        let age = Head::of(self.tree).unwrap_or_default().age;
        let until = age.time_of(since.map_or(0, |since| age::deadline(since, period_secs)));
        let until = until.filter(|_| ino != top || period_secs == 0);
        let is_append_only = self.is_append_only(top);
        let is_finished = self.is_finished(ino, inode, top)
            && self.making_session(ino).is_none()
            && self.interrupted_maker(ino).is_none();
        let is_frozen = inode.kind == FileType::Regular && (is_frozen || is_finished);
        let words = [
            Some(format!("retained until={}", until.map_or_else(|| "forever".into(), date))),
            self.grace(ino).map(|(_, until)| format!("grace={}", date(until))),
            is_append_only.then(|| "append-only".into()),
            is_frozen.then(|| "frozen".into()),
            self.is_held(ino, top).then(|| "held".into()),
        ];
        let words: Vec<_> = words.into_iter().flatten().collect();
        Ok(Response::Data(words.join(" ").into_bytes().into()))
    }
}
