//! Does what the file client asks for: sends requests, ends calls, logs and sets the timer.

use std::sync::Arc;
use std::time::Duration;

use bftfs_file_client::{FileClient, FileOutput, Notice};
use bftfs_fs::LockQuestion;
use bftfs_proto::client::{ClientEvent, Failure, How};
use bytes::Bytes;
use parking_lot::MutexGuard;
use tracing::{error, warn};

use crate::backend::{Backend, Done};
use crate::unnested::unnested;

use super::{Shared, State};

/// A [`Notice::Drain`], which is answered when this is dropped.
struct Drain<B: Backend>(Arc<Shared<B>>, LockQuestion);

impl<B: Backend> Drop for Drain<B> {
    fn drop(&mut self) {
        self.0.step(|files, now, cache| files.drained(now, self.1, cache));
    }
}

impl<B: Backend> Shared<B> {
    /// Carries out the outputs, without the lock: callbacks may submit further calls.
    pub(super) fn act(self: &Arc<Self>, state: MutexGuard<'_, State>) {
        self.act_from(None, state);
    }

    /// The same, if the first output was taken already.
    pub(super) fn act_from(
        self: &Arc<Self>,
        mut first: Option<FileOutput>,
        mut state: MutexGuard<'_, State>,
    ) {
        let (mut sends, mut withdrawn) = (Vec::new(), Vec::new());
        let (mut late, mut done) = (Vec::new(), Vec::new());
        while let Some(output) = first.take().or_else(|| state.files.poll_output()) {
            match output {
                FileOutput::Send { request, operation, how, needs_answer } => {
                    sends.push((request, operation, how, needs_answer));
                }
                FileOutput::Withdraw(request) => match state.sent.get(&request) {
                    Some(ticket) => withdrawn.push(*ticket),
                    None => state.unwanted.extend([request]),
                },
                FileOutput::Complete { ticket, result } => {
                    done.extend(state.callers.remove(&ticket).map(|caller| (caller, result)));
                }
                FileOutput::Late(result) => late.push(result),
                FileOutput::Rescue(rescue) => {
                    if let Some((ino, cause)) = rescue.appends() {
                        error!("lost appends to inode {ino}: {cause}. Its writers get EIO");
                    }
                    if let Some(rescuer) = &state.rescuer {
                        rescuer(rescue);
                    }
                }
                FileOutput::Undecodable => warn!(
                    "a quorum of replicas sent an answer that cannot be decoded; do they run \
                     another version?"
                ),
                // The rescue that follows says more.
                FileOutput::Lost { name, .. } if name.is_empty() => {}
                FileOutput::Lost { name, changes } => error!(
                    "lost {changes} changes in the directory \"{}\": the replicas did not \
                     confirm them in time, refused them, or gave the directory to others. Programs \
                     get EIO only if they have its files open, or sync them",
                    bftfs_config::text::shown(&name)
                ),
            }
        }
        if state.is_closed {
            done.extend(state.callers.drain().map(|(_, caller)| (caller, Err(Failure::Deadline))));
        }
        self.plan(&mut state);
        let notices: Vec<_> = std::iter::from_fn(|| state.files.poll_notice()).collect();
        drop(state);
        // First: the fence of an unlock covers only what was withdrawn before it.
        withdrawn.into_iter().for_each(|ticket| self.backend.withdraw(ticket));
        for (request, operation, how, needs_answer) in sends {
            self.send(request, operation, how, needs_answer);
        }
        late.into_iter().for_each(|result| self.tell(ClientEvent::Late(result)));
        done.into_iter().for_each(|(caller, result)| unnested(move || caller(result)));
        notices.into_iter().for_each(|notice| self.notice(notice));
    }

    fn notice(self: &Arc<Self>, notice: Notice) {
        match notice {
            Notice::Drain(question) => {
                let drain: Arc<dyn Send + Sync> = Arc::new(Drain(Arc::clone(self), question));
                let drainers = self.state.lock().drainers.clone();
                drainers.iter().for_each(|drainer| drainer(Arc::clone(&drain)));
            }
            Notice::LocksLost(files) => warn!(
                "the replicas closed this client's session and released its locks: {files} open \
                 files had some and give EIO until they are closed"
            ),
            Notice::Retrying { task, cause } => warn!("cannot {task}: {cause}; trying again"),
        }
    }

    fn send(self: &Arc<Self>, request: u64, operation: Bytes, how: How, needs_answer: bool) {
        let shared = Arc::clone(self);
        let done: Done = Box::new(move |result| unnested(move || shared.answered(request, result)));
        let sending = (!how.is_read()).then(|| self.sending.read());
        if sending.is_some() && self.state.lock().unwanted.remove(&request) {
            drop(sending);
            return done(Err(Failure::Deadline));
        }
        let ticket = if needs_answer {
            self.backend.submit_without_deadline(operation, done)
        } else {
            self.backend.submit(operation, how, done)
        };
        let mut state = self.state.lock();
        if state.files.is_under_way(request) {
            state.sent.insert(request, ticket);
        }
        if state.unwanted.remove(&request) {
            drop(state);
            self.backend.withdraw(ticket);
        }
    }

    fn answered(self: &Arc<Self>, request: u64, result: Result<Bytes, Failure>) {
        let mut state = self.state.lock();
        state.sent.remove(&request);
        state.files.answered(self.now(), request, result, &self.backend);
        self.act(state);
    }

    /// Has the timer call when something is due.
    fn plan(self: &Arc<Self>, state: &mut State) {
        let Some(due) = state.files.poll_timeout() else { return };
        if state.planned.is_some_and(|planned| planned <= due) {
            return;
        }
        state.planned = Some(due);
        let pause = Duration::from_nanos(due.0.saturating_sub(self.now().0));
        self.timer.later(self, pause, move |shared| {
            shared.state.lock().planned.take_if(|planned| *planned == due);
            shared.step(FileClient::on_timeout);
        });
    }
}
