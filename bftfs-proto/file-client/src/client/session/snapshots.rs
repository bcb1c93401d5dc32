//! Shows the snapshots of each live directory in an unlisted subdirectory.
//!
//! Their files get inode numbers of their own (`numbers.rs`), and the rest of the session treats
//! them like live ones. So handles, prefetch and the check of groups serve both. An operation is
//! translated where it leaves the session, and its answer where it enters (`shown.rs`). It may take
//! several questions, which are asked in turn under its ticket.

mod numbers;
mod shown;

use alloc::collections::BTreeMap;
use core::ops::ControlFlow::{self, Break, Continue};

use bftfs_fs::internals::FileRange;
use bftfs_fs::{Call, Credentials, Errno, Ino, Operation, Outcome, ROOT, Response, access};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use crate::cache::AnswerStore;
use crate::client::sources;

use super::groups::are_known;
use super::{Answer, Step, call_of};

pub use self::numbers::{is_of_snapshots, lists_snapshots};

use self::numbers::Numbers;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::client) struct Snapshots {
    pub(in crate::client) directory: Option<Bytes>,
    numbers: Numbers,
    /// The questions under way, by ticket.
    asked: BTreeMap<u64, (Question, Credentials, How)>,
}

/// What the replicas are asked for an operation. Its numbers are theirs.
#[derive(Debug)]
enum Question {
    /// Whether the user may search a directory.
    Search(Ino),
    /// Which snapshots have it.
    List(Ino, Wanted),
    /// Whether the one with this name has it.
    Named(Ino, Bytes),
    /// A read in a snapshot.
    Read(u64, Operation),
}

/// What is made of a list of snapshots.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    Attributes,
    EntriesAfter(u64),
}

/// The outcome of an operation, or its next question.
type Next = ControlFlow<Outcome, Question>;

impl Question {
    /// `None` for a change of a snapshot.
    fn operation(&self) -> Option<Operation> {
        Some(match *self {
            Self::Search(ino) => Operation::Access { ino, mask: access::EXECUTE },
            Self::List(ino, _) => Operation::Snapshots { ino, name: None },
            Self::Named(ino, ref name) => Operation::Snapshots { ino, name: Some(name.clone()) },
            Self::Read(snapshot, ref read) => read.clone().at(snapshot)?,
        })
    }
}

/// An operation on the directory that lists the snapshots of `ino`.
fn of_list(ino: Ino, Call { credentials, operation }: &Call) -> Next {
    if operation.clone().at(0).is_none() {
        Break(Err(Errno::EROFS))
    } else if let Operation::Lookup { name, .. } = operation {
        // The client cannot check the directories that were above it.
        if ino != ROOT && !are_known(credentials) {
            return Break(Err(Errno::EACCES));
        }
        Continue(Question::Named(ino, name.clone()))
    } else if let Operation::Readdir { cookie, .. } = *operation {
        Continue(Question::List(ino, Wanted::EntriesAfter(cookie)))
    } else if let Operation::Getattr { .. } | Operation::Open { .. } = operation {
        Continue(Question::List(ino, Wanted::Attributes))
    } else if let Operation::Access { .. } = operation {
        Break(Ok(Response::Done))
    } else if let Operation::Listxattr { .. } = operation {
        Break(Ok(Response::Data(Bytes::new().into())))
    } else if let Operation::Getxattr { .. } = operation {
        Break(Err(Errno::ENODATA))
    } else {
        Break(Err(Errno::EINVAL))
    }
}

impl Snapshots {
    pub(in crate::client) fn show_only(&mut self, snapshot: u64) {
        self.numbers.only = Some(snapshot);
    }

    /// Whether this number is not that of a live file.
    pub(in crate::client) fn has(&self, ino: Ino) -> bool {
        self.numbers.only.is_some() || is_of_snapshots(ino)
    }

    /// `None` for a live file, and for a directory that lists snapshots.
    pub(in crate::client) fn origin(&self, ino: Ino) -> Option<(u64, Ino)> {
        let (snapshot, ino) = self.numbers.origin(ino)?;
        Some((snapshot?, ino))
    }

    /// The name of the real entries that programs do not see in this directory.
    pub(super) fn hidden_in(&self, ino: Ino) -> Option<&Bytes> {
        self.directory.as_ref().filter(|_| !self.has(ino))
    }

    /// Contents of a file, live or in a snapshot, if the cache has them.
    pub(super) fn contents(
        &self,
        cache: &dyn AnswerStore,
        who: &Credentials,
        (ino, offset, length): FileRange,
    ) -> Option<Bytes> {
        let (snapshot, ino) = self.numbers.origin(ino).unwrap_or((None, ino));
        cache.contents(who, snapshot, (ino, offset, length))
    }

    /// `None` if a call has nothing to do with snapshots.
    fn begin(&self, call: &mut Call) -> Option<Next> {
        let operation = &mut call.operation;
        let origin = operation.inos().find_map(|ino| self.numbers.origin(*ino));
        Some(match origin {
            None => return self.begin_live(operation),
            _ if matches!(operation, Operation::GetLock { .. } | Operation::GetLockOf { .. }) => {
                Break(Ok(Response::Conflict(None)))
            }
            Some((Some(snapshot), file)) => {
                operation.inos().for_each(|ino| *ino = file);
                Continue(Question::Read(snapshot, operation.clone()))
            }
            Some((None, directory)) => of_list(directory, call),
        })
    }

    fn begin_live(&self, operation: &Operation) -> Option<Next> {
        let is_hidden = |parent: &Ino, name: &Bytes| self.hidden_in(*parent) == Some(name);
        if let Operation::Lookup { parent, name } = operation {
            is_hidden(parent, name).then_some(Continue(Question::Search(*parent)))
        } else if let Operation::Create { parent, name, .. }
        | Operation::Mknod { parent, name, .. }
        | Operation::Mkdir { parent, name, .. }
        | Operation::Symlink { parent, name, .. }
        | Operation::Link { parent, name, .. } = operation
        {
            is_hidden(parent, name).then_some(Break(Err(Errno::EEXIST)))
        } else if let Operation::Unlink { parent, name, .. }
        | Operation::Rmdir { parent, name, .. } = operation
        {
            is_hidden(parent, name).then_some(Break(Err(Errno::EROFS)))
        } else if let Operation::Rename { parent, name, new_parent, new_name, .. } = operation {
            let moves = is_hidden(parent, name) || is_hidden(new_parent, new_name);
            moves.then_some(Break(Err(Errno::EROFS)))
        } else {
            None
        }
    }

    /// What follows from the answer to a question.
    fn follow(&mut self, question: Question, outcome: Outcome) -> Next {
        match (question, outcome) {
            (Question::Search(ino), Ok(_)) => Continue(Question::List(ino, Wanted::Attributes)),
            (Question::List(ino, wanted), Ok(Response::Snapshots(list))) => Break(match wanted {
                Wanted::Attributes => {
                    let number = self.numbers.number((None, ino));
                    number.map(|ino| Response::Attributes(shown::attributes(ino, &list)))
                }
                Wanted::EntriesAfter(cookie) => {
                    shown::listing(&mut self.numbers, (ino, cookie), list)
                }
            }),
            (Question::Named(ino, _), Ok(Response::Snapshots(list))) => match list.first() {
                Some(&(snapshot, _)) => {
                    Continue(Question::Read(snapshot, Operation::Getattr { ino }))
                }
                None => Break(Err(Errno::ENOENT)),
            },
            (Question::Read(snapshot, mut read), Ok(response)) => {
                if let (Operation::Readdir { cookie, .. }, &Response::Reached(reached)) =
                    (&mut read, &response)
                    && core::mem::replace(cookie, reached) < reached
                {
                    return Continue(Question::Read(snapshot, read));
                }
                Break(shown::read(&mut self.numbers, (snapshot, &read), response))
            }
            (_, outcome) => Break(outcome),
        }
    }
}

impl Step<'_> {
    /// Returns the outcome of an operation if it is at hand. Otherwise the ticket completes later.
    pub(super) fn submit(&mut self, ticket: u64, mut call: Call, how: How) -> Option<Outcome> {
        match self.session.snapshots.begin(&mut call) {
            None => sources::submit(self.behind, self.session.now, ticket, (call, how), self.cache),
            Some(next) => self.ask_in_turn(ticket, next, (call.credentials, how)),
        }
    }

    fn ask_in_turn(
        &mut self,
        ticket: u64,
        mut next: Next,
        (who, how): (Credentials, How),
    ) -> Option<Outcome> {
        let (snapshots, now) = (&mut self.session.snapshots, self.session.now);
        loop {
            let question = match next {
                Break(outcome) => return Some(outcome),
                Continue(question) => question,
            };
            let Some(operation) = question.operation() else { return Some(Err(Errno::EROFS)) };
            let call = (call_of(&who, operation), how);
            let Some(outcome) = sources::submit(self.behind, now, ticket, call, self.cache) else {
                snapshots.asked.insert(ticket, (question, who, how));
                return None;
            };
            next = snapshots.follow(question, outcome);
        }
    }

    /// The answer to the operation with this ticket. `None` if a further question is under way.
    pub(super) fn translate(&mut self, ticket: u64, answer: Answer) -> Option<Answer> {
        match (self.session.snapshots.asked.remove(&ticket), answer) {
            (Some((question, who, how)), Ok(outcome)) => {
                let next = self.session.snapshots.follow(question, outcome);
                let is_cancelled =
                    self.session.jobs.get(&ticket).is_some_and(|job| job.is_cancelled);
                if is_cancelled && next.is_continue() {
                    return Some(Err(Failure::Deadline));
                }
                self.ask_in_turn(ticket, next, (who, how)).map(Ok)
            }
            (_, answer) => Some(answer),
        }
    }
}
