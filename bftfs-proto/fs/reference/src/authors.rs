//! Authors. Every growth of a retained file is noted, and runs are formed only for a question.
//! The model has no keys.

use bftfs_fs::{Allocation, Effect, FileType, Ino, Operation, Time};

use super::{File, Occasion, Reference};

/// The first offset, whether the file was made with those bytes, the client, the user and the time.
type Stamp = (u64, bool, u32, u32, Time);

#[derive(Clone, Debug, Default)]
pub(crate) struct Authors {
    stamps: Vec<Stamp>,
    /// The next cookie of a directory before this operation.
    next_cookie: u64,
}

/// The file, and the first offset at which an operation puts bytes or a hole.
fn first_written(operation: &Operation) -> Option<(Ino, u64)> {
    if let Operation::WriteBack { ino, offset, runs, .. } = operation {
        let first = runs.iter().position(|run| run.1 > 0)?;
        Some((*ino, offset + runs[..=first].iter().map(|run| u64::from(run.0)).sum::<u64>()))
    } else if let Operation::Write { ino, offset, append: false, .. }
    | Operation::Copy { target: ino, target_offset: offset, .. }
    | Operation::Allocate {
        ino,
        offset,
        how: Allocation::Punch | Allocation::Zero { .. },
        ..
    } = operation
    {
        Some((*ino, *offset))
    } else {
        None
    }
}

impl File {
    /// When it was made, or last made anew within its grace.
    pub(crate) fn made(&self) -> Time {
        self.authors.stamps.first().filter(|it| it.1).map_or(self.stat.btime, |it| it.4)
    }
}

impl Reference {
    /// Looks at all retained files after an operation, before their sizes are noted.
    pub(crate) fn note_authors(&mut self, at: Occasion<'_>, operation: &Operation) {
        if operation.effect() != Effect::Changes {
            return;
        }
        let mut left: Vec<_> = self.history.periods.keys().map(|top| (*top, false)).collect();
        while let Some((ino, has_new_path)) = left.pop() {
            let (has_grace, client) = (self.has_grace(ino), self.caller.0);
            let file = self.at(ino);
            let new = std::mem::replace(&mut file.authors.next_cookie, file.next_cookie);
            left.extend(file.names.iter().map(|(at, it)| (it.1, has_new_path || *at >= new)));
            let before = file.term.size;
            let is_rewritten = file.size < before
                || file.stat.ctime == at.now
                    && first_written(operation).is_some_and(|it| it.0.0 == ino && it.1 < before);
            let is_new = has_new_path && file.stat.btime == at.now;
            let stamp = |start, is_made| (start, is_made, client, at.who.uid, at.now);
            if is_new || has_grace && (has_new_path || is_rewritten) {
                file.authors.stamps = vec![stamp(0, true)];
            } else if file.size > before {
                file.authors.stamps.push(stamp(before, false));
            }
        }
    }

    /// The runs of a file that has a name, each with its end.
    #[must_use]
    pub fn authors(&self, ino: Ino) -> Vec<(Stamp, u64)> {
        let file = &self.files[&ino.0];
        let mut runs = file.authors.stamps.clone();
        runs.dedup_by(|next, &mut (_, is_made, client, uid, time)| {
            let until = Time { sec: time.sec + 60, ..time };
            !is_made && (client, uid) == (next.2, next.3) && (time..until).contains(&next.4)
        });
        let size = if file.stat.kind == FileType::Regular { file.size } else { 0 };
        runs.iter().copied().zip(runs.iter().skip(1).map(|run| run.0).chain([size])).collect()
    }
}
