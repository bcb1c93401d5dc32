//! Locks whose file may be closed.
//!
//! The lock of an open file ends with its last descriptor. Linux tells a mount of each close while
//! the program waits, but that it was the last one only afterwards. So the mount has its locks
//! marked as in doubt at the first, and whoever would be refused only because of such locks asks
//! their holder. Question and answer are nudges: nothing is kept for them, and they may be lost.

use alloc::vec::Vec;

use bftfs_proto::service::Nudge;
use bftfs_proto::types::SessionId;
use bftfs_state::Digest;

use super::{Claim, FileLocks, Owner};
use crate::attributes::Ino;
use crate::errno::Errno;
use crate::operation::{LockClass, LockQuestion, Outcome, Response};
use crate::state::Writer;

/// A nudge about locks in doubt. Their lengths tell them apart, and from other nudges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockNudge {
    /// For the holder, who sends [`crate::Operation::ConfirmLocks`].
    Question(LockQuestion),
    /// For the session that got [`Response::Asked`].
    Answer {
        /// The number of the question.
        number: u64,
        /// Whether the owner still has the locks that were in doubt.
        is_held: bool,
    },
}

impl LockNudge {
    /// `None` if it is another nudge.
    #[must_use]
    pub fn decode(about: &[u8]) -> Option<Self> {
        let (words, rest) = about.as_chunks();
        let words: Vec<u64> = words.iter().copied().map(u64::from_le_bytes).collect();
        match (&words[..], rest) {
            (&[ino, owner, asker, time], []) => {
                let (ino, asker) = (Ino(ino), SessionId(asker));
                Some(Self::Question(LockQuestion { ino, owner, asker, time }))
            }
            (&[number], &[is_held]) => Some(Self::Answer { number, is_held: is_held != 0 }),
            _ => None,
        }
    }

    fn to(self, session: SessionId) -> Nudge {
        let about = match self {
            Self::Question(LockQuestion { ino, owner, asker, time }) => {
                [ino.0, owner, asker.0, time].map(u64::to_le_bytes).concat()
            }
            Self::Answer { number, is_held } => {
                [&number.to_le_bytes()[..], &[u8::from(is_held)]].concat()
            }
        };
        Nudge { session, about: about.into() }
    }
}

impl LockQuestion {
    /// Its number, if it is put to this session. So nobody else can answer it.
    fn number(self, holder: SessionId) -> u64 {
        let words = [holder.0, self.ino.0, self.owner, self.time].map(u64::to_le_bytes);
        let digest = Digest::of(words.as_flattened());
        u64::from_le_bytes(*digest.0.first_chunk().expect("a digest is longer"))
    }
}

impl Writer<'_> {
    /// [`Operation::DoubtLocks`](crate::Operation::DoubtLocks).
    pub(crate) fn doubt_locks(&mut self, ino: Ino, owner: u64) -> Outcome {
        self.reader().check_own_custody(ino)?;
        let owner = Owner { session: self.session, number: owner };
        let before = self.reader().file_locks(ino);
        let mut after = before.clone();
        for held in after.held.iter_mut().filter(|held| held.owner == owner) {
            held.sort.in_doubt = true;
        }
        after.held.sort_unstable();
        self.save_locks(ino, &before, after);
        Ok(Response::Done)
    }

    /// The answer to a claim that meets conflicting locks and does not wait. One that names no
    /// class may come from a program that knows no questions.
    pub(super) fn ask_or_refuse(&mut self, ino: Ino, claim: &Claim, locks: &FileLocks) -> Outcome {
        let may_be_free = claim.sort.class != LockClass::Any
            && locks.blockers(claim).all(|held| held.sort.in_doubt);
        let holder = locks.blockers(claim).next().filter(|_| may_be_free);
        let Owner { session, number: owner } = holder.ok_or(Errno::EAGAIN)?.owner;
        let question = LockQuestion { ino, owner, asker: self.session, time: self.now.to_wall().0 };
        self.nudges.push(LockNudge::Question(question).to(session));
        Ok(Response::Asked { number: question.number(session) })
    }

    /// [`Operation::ConfirmLocks`](crate::Operation::ConfirmLocks).
    pub(crate) fn confirm_locks(&mut self, question: LockQuestion) -> Outcome {
        self.reader().check_own_custody(question.ino)?;
        let owner = Owner { session: self.session, number: question.owner };
        // Other locks are newer, perhaps of another file with the same owner number.
        let is_meant = |held: &Claim| held.owner == owner && held.sort.in_doubt;
        let is_held = self.reader().file_locks(question.ino).held.iter().any(is_meant);
        let answer = LockNudge::Answer { number: question.number(self.session), is_held };
        self.nudges.push(answer.to(question.asker));
        Ok(Response::Done)
    }
}
