//! Does what the host asks for: ends calls, saves lost changes, and logs.

use std::sync::Arc;

use bftfs_file_client::{AgreementClient, ClientHost, FileOutput, HostOutput, Notice};
use bftfs_fs::{LockQuestion, Outcome};
use bftfs_proto::client::{ClientOutput, Failure};
use bftfs_proto::types::Mono;
use bytes::Bytes;
use tracing::{error, info, warn};

use crate::unnested::unnested;

use super::{Callback, Connection, State, between};

type Ended<T> = Vec<(Callback<T>, Result<T, Failure>)>;

/// What is done without the lock, because callbacks may submit further calls.
#[derive(Default)]
pub(super) struct Work {
    pub(super) for_links: Vec<ClientOutput>,
    /// The agreement's client has had an input.
    pub(super) needs_driver: bool,
    calls: Ended<Outcome>,
    sends: Ended<Bytes>,
    notices: Vec<Notice>,
}

/// Drains the outputs that `poll` gives.
pub(super) fn take<A: AgreementClient + ?Sized>(
    state: &mut State<A>,
    mut poll: impl FnMut(&mut ClientHost<A>) -> Option<HostOutput>,
) -> Work {
    let mut work = Work::default();
    while let Some(output) = poll(&mut state.host) {
        match output {
            HostOutput::Files(output) => work.add(output, state),
            HostOutput::Notice(notice) => work.notices.push(notice),
            HostOutput::Client(ClientOutput::Complete { ticket, result }) => {
                work.sends.extend(state.senders.remove(&ticket).map(|done| (done, result)));
            }
            HostOutput::Client(ClientOutput::Event(event)) => {
                state.listener.take_if(|listener| listener.send(event).is_err());
            }
            HostOutput::Client(output) => work.for_links.push(output),
        }
    }
    if state.host.has_left() {
        let failure = if state.is_superseded { Failure::Superseded } else { Failure::Deadline };
        work.calls.extend(state.callers.drain().map(|(_, done)| (done, Err(failure))));
        work.sends.extend(state.senders.drain().map(|(_, done)| (done, Err(failure))));
    }
    work
}

/// Says once that a quorum is missing, and once that it is back.
pub(super) fn log_quorum<A: AgreementClient + ?Sized>(state: &mut State<A>, now: Mono) {
    let (missing, seconds) = (state.host.quorum_missing_since(), |it| between(it, now).as_secs());
    match (std::mem::replace(&mut state.logged_wait, missing), missing) {
        (None, Some(since)) => {
            warn!(
                "waiting for a quorum of replicas: none has answered for {} s. If a restore has \
                 replaced the cluster, `bftfs-certs follow` ends the wait",
                seconds(since)
            );
        }
        (Some(since), None) if !state.host.has_left() => {
            info!("a quorum of replicas answers again, after {} s", seconds(since));
        }
        _ => {}
    }
}

impl Work {
    fn add<A: ?Sized>(&mut self, output: FileOutput, state: &mut State<A>) {
        match output {
            FileOutput::Send { .. } | FileOutput::Withdraw(_) => self.needs_driver = true,
            FileOutput::Complete { ticket, result } => {
                self.calls.extend(state.callers.remove(&ticket).map(|done| (done, result)));
            }
            FileOutput::Rescue(rescue) => {
                if let Some((ino, cause)) = rescue.appends() {
                    error!("lost appends to inode {ino}: {cause}. Its writers get EIO");
                }
                if let Some(rescuer) = &state.rescuer {
                    rescuer(rescue);
                }
            }
            FileOutput::Undecodable => warn!(
                "a quorum of replicas sent an answer that cannot be decoded; do they run another \
                 version?"
            ),
            // The rescue that follows says more.
            FileOutput::Lost { name, .. } if name.is_empty() => {}
            FileOutput::Lost { name, is_file: true, changes, cause } => error!(
                "lost {changes} changes of the new file \"{}\": {}. Its writers get EIO",
                bftfs_config::text::shown(&name),
                cause.as_deref().unwrap_or("the replicas did not confirm them")
            ),
            FileOutput::Lost { name, changes, cause: Some(cause), .. } => error!(
                "lost {changes} changes in the directory \"{}\", all of one file: {cause}. Its \
                 writers get EIO",
                bftfs_config::text::shown(&name)
            ),
            FileOutput::Lost { name, changes, cause: None, .. } => error!(
                "lost {changes} changes in the directory \"{}\": the replicas did not confirm them \
                 in time, refused them, or gave the directory to others. Programs get EIO only if \
                 they have its files open, or sync them",
                bftfs_config::text::shown(&name)
            ),
            FileOutput::Late(_) => {}
        }
    }

    pub(super) fn call_back<A>(self, connection: &Connection<A>)
    where
        A: AgreementClient + Send + ?Sized + 'static,
    {
        self.calls.into_iter().for_each(|(done, result)| unnested(move || done(result)));
        self.sends.into_iter().for_each(|(done, result)| unnested(move || done(result)));
        for notice in self.notices {
            match notice {
                Notice::Drain(question) => {
                    let drain: Arc<dyn Send + Sync> = Arc::new(Drain(connection.clone(), question));
                    let drainers = connection.shared.state.lock().drainers.clone();
                    drainers.iter().for_each(|drainer| drainer(Arc::clone(&drain)));
                }
                Notice::LocksLost(files) => warn!(
                    "the replicas closed this client's session and released its locks: {files} \
                     open files had some and give EIO until they are closed"
                ),
                Notice::UserStopped { ino, uid, pid } => {
                    warn!(
                        "process {pid} has lost its exclusive lock on inode {ino}, so all changes \
                         by user {uid} give EIO. End the processes that have this file open"
                    );
                    let tell = connection.shared.state.lock().on_stopped_user.clone();
                    tell.inspect(|tell| tell(ino));
                }
                Notice::Retrying { task, cause } => warn!("cannot {task}: {cause}; trying again"),
            }
        }
    }
}

/// A [`Notice::Drain`], which is answered when this is dropped.
struct Drain<A: AgreementClient + Send + ?Sized + 'static>(Connection<A>, LockQuestion);

impl<A: AgreementClient + Send + ?Sized + 'static> Drop for Drain<A> {
    fn drop(&mut self) {
        self.0.step(|files, now, cache| files.drained(now, self.1, cache));
    }
}
