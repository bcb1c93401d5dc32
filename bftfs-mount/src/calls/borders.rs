//! Renames and links that leave or enter snapshots, or enter a retained directory.
//!
//! They give EXDEV, as between two file systems, so that mv(1) copies. The replicas have no such
//! error: mounts of earlier releases could not decode it.

use bftfs_file_client::{FileCall, is_of_snapshots};
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation, Response};

use super::Volume;
use crate::session::wire::Answer;
use crate::session::{Completion, Error};

/// A file that is to get a name in another directory.
struct Crossing {
    /// The file or its directory.
    from: Ino,
    to: Ino,
    /// The read that finds the file.
    find: Call,
}

impl Crossing {
    fn of(asked: &FileCall) -> Option<Self> {
        let (FileCall::Plain(call) | FileCall::Remove { call, .. }) = asked else { return None };
        let (from, to, operation) = if let Operation::Link { ino, parent, .. } = call.operation {
            (ino, parent, Operation::Getattr { ino })
        } else if let Operation::Rename { parent, ref name, new_parent, .. } = call.operation
            && parent != new_parent
        {
            (parent, new_parent, Operation::Lookup { parent, name: name.clone() })
        } else {
            return None;
        };
        Some(Self { from, to, find: Call { credentials: call.credentials.clone(), operation } })
    }
}

impl Volume {
    /// Starts a change of names, and finishes `call` with the answer.
    pub(super) fn start_naming<T: Answer>(&self, asked: FileCall, call: Completion<T>) {
        let crossing = Crossing::of(&asked);
        if crossing.as_ref().is_some_and(|it| is_of_snapshots(it.from) != is_of_snapshots(it.to)) {
            return call.finish(Err(Error::XDEV));
        }
        let crossing = crossing.map(|crossing| (self.clone(), crossing));
        let error = self.naming_error();
        self.session().start(asked, call, move |call, answer: Result<T, _>| {
            match (answer, crossing) {
                (Err(Error::PERM), Some((volume, crossing))) => volume.explain(crossing, call),
                (answer, _) => call.finish(answer.map_err(error)),
            }
        });
    }

    /// Ends a call that the replicas have refused. A retained file could be copied too, but not be
    /// removed afterwards.
    fn explain<T: 'static>(&self, Crossing { to, find, .. }: Crossing, call: Completion<T>) {
        let (volume, who) = (self.clone(), find.credentials.clone());
        let found = move |call: Completion<T>, file: Result<Attributes, Error>| match file {
            Ok(file) => volume.expect_retained(who, (file.ino, false), call, |call| {
                call.finish(Err(Error::XDEV));
            }),
            Err(_) => call.finish(Err(Error::PERM)),
        };
        let volume = self.clone();
        self.expect_retained(find.credentials.clone(), (to, true), call, move |call| {
            volume.session().start(FileCall::Plain(find), call, found);
        });
    }

    /// Goes on if a file is retained or not, as `expected`. Otherwise ends the call with EPERM.
    fn expect_retained<T: 'static>(
        &self,
        who: Credentials,
        (ino, expected): (Ino, bool),
        call: Completion<T>,
        next: impl FnOnce(Completion<T>) + Send + 'static,
    ) {
        let judge = move |call: Completion<T>, answer: Result<Response, Error>| match answer {
            Ok(Response::RetainedTop(top)) if top.is_some() == expected => next(call),
            _ => call.finish(Err(Error::PERM)),
        };
        // The question would end its delegation.
        if self.connection().files(|files| files.owns_unretained(ino)) {
            return judge(call, Ok(Response::RetainedTop(None)));
        }
        self.session().ask(who, Operation::RetainedTop { ino }, call, judge);
    }
}
