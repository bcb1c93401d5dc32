//! Calls that came by a name which is kept with `-o actimeo`, and no longer true.
//!
//! They end with ESTALE before they change anything. Then the kernel looks up the whole path again,
//! and repeats the call once.

use bftfs_fs::{Attributes, Ino, Operation};

use super::attribute_cache::is_empty_file;
use super::{Place, Requester, Volume, in_removed};
use crate::session::{Completion, Error};

impl Volume {
    /// How the errors of a change of names reach the kernel. With kept names, another directory may
    /// have taken the place of a removed one.
    pub(super) fn naming_error(&self) -> fn(Error) -> Error {
        if self.attribute_cache().is_on() { |error| error } else { in_removed }
    }

    /// The answer to a request for attributes, or ESTALE if the file may hide another one.
    pub(super) fn unless_stale(
        &self,
        process: Requester,
        ino: Ino,
        answer: Result<Attributes, Error>,
    ) -> Result<Attributes, Error> {
        let is_gone = match &answer {
            // It was made in a log that is lost, or this client can no longer reach it.
            Err(error) => [Error::IO, Error::ACCESS].contains(error),
            // The name of an empty file is kept only if it was made here or was not empty then.
            Ok(found) => {
                let last = || self.inner.lookups.last(process, ino);
                found.nlink == 0
                    && is_empty_file(found)
                    && !self.mapped().is_open(ino)
                    && !last().is_some_and(|(_, _, found)| is_empty_file(&found))
            }
        };
        if is_gone && self.attribute_cache().is_named(ino) { Err(Error::STALE) } else { answer }
    }

    /// Goes on unless the kernel keeps another file under this name than the one that has it.
    pub(crate) fn confirm(
        &self,
        process: Requester,
        place: Option<Place>,
        call: Completion<()>,
        next: impl FnOnce(Completion<()>) + Send + 'static,
    ) {
        let kept = place.as_ref().and_then(|place| self.attribute_cache().at(place));
        let Some(((parent, name), kept)) = place.zip(kept) else { return next(call) };
        let judge = move |call: Completion<()>, found: Result<Attributes, Error>| match found {
            Ok(found) if found.ino == kept => next(call),
            Ok(_) | Err(Error::IO) => call.finish(Err(Error::STALE)),
            Err(error) => call.finish(Err(error)),
        };
        let lookup = Operation::Lookup { parent: parent.ino(), name };
        self.session().ask(self.credentials(process), lookup, call, judge);
    }

    /// Goes on if a file still has this name. Otherwise the repetition may create another.
    pub(crate) fn confirm_file<T: 'static>(
        &self,
        process: Requester,
        (ino, (parent, name)): (Ino, Place),
        call: Completion<T>,
        next: impl FnOnce(Completion<T>) + Send + 'static,
    ) {
        let judge = move |call: Completion<T>, found: Result<Attributes, Error>| match found {
            Ok(found) if found.ino == ino => next(call),
            Ok(_) | Err(Error::NOENT) => call.finish(Err(Error::STALE)),
            Err(error) => call.finish(Err(error)),
        };
        let lookup = Operation::Lookup { parent: parent.ino(), name };
        self.session().ask(self.credentials(process), lookup, call, judge);
    }

    /// A rename that moves a confirmed name. Another mount may still replace the file first, and
    /// the answer does not say which one was moved.
    pub(crate) fn moving(
        &self,
        process: Requester,
        from: &Place,
        to: &Place,
        call: Completion<()>,
    ) -> Completion<()> {
        let Some(kept) = self.attribute_cache().at(from) else { return call };
        let (volume, who, to) = (self.clone(), self.credentials(process), to.clone());
        call.then(move |call, moved| {
            if moved.is_err() {
                return call.finish(moved);
            }
            let lookup = Operation::Lookup { parent: to.0.ino(), name: to.1.clone() };
            let keeper = volume.clone();
            volume.session().ask(
                who,
                lookup,
                call,
                move |call, found: Result<Attributes, Error>| {
                    if !found.is_ok_and(|found| found.ino == kept) {
                        keeper.attribute_cache().misnamed(kept, to);
                    }
                    call.finish(Ok(()));
                },
            );
        })
    }
}
