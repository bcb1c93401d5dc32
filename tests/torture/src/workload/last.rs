//! Changes in the last moments before a mount is killed, stopped or cut off, which other programs
//! seldom make. Each is in a new directory in the root, which is delegated at once. One in the
//! round's directory would only be delegated together with all that the others use. The confined
//! mount has to make them there, and so tries changes without a delegation.

use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bftfs_dev::wait_until;
use parking_lot::Mutex;

use super::{PLAIN, Round};
use crate::agent::Agent;
use crate::cluster::{CONFINED, Cluster};
use crate::history::{Action, Call, Kind};

/// The time that a mount has to acknowledge changes which it cannot send.
const UNHEARD: Duration = Duration::from_secs(1);

/// What was changed, and the calls that did it.
#[derive(Default)]
pub(super) struct Last {
    changed: Mutex<Vec<(Kind, String)>>,
    calls: Mutex<Vec<Call>>,
}

/// What has just been changed on a mount, and the program that did it.
pub(crate) struct Change<'a> {
    agent: Agent<'a>,
    kind: Kind,
    path: String,
}

impl Round {
    /// Makes a change of every kind, all at once.
    pub(crate) fn change_last<'a>(
        &self,
        cluster: &'a Cluster,
        mount: usize,
    ) -> Result<Vec<Change<'a>>> {
        let make = |kind| {
            let (mut agent, id) = (Agent::start(cluster, mount)?, self.id());
            let directory = match mount {
                CONFINED => self.place(&format!("last-{id}")),
                _ => format!("../last-{}-{id}", self.number),
            };
            let is_made = agent.call(Kind::Directory, &directory, Action::Make)?.succeeded();
            self.last.calls.lock().append(&mut agent.calls);
            if !is_made {
                return Ok(None);
            }
            let path = if kind == Kind::Names {
                directory
            } else {
                format!("{directory}/{kind:?}").to_lowercase()
            };
            self.last.changed.lock().push((kind, path.clone()));
            let mut change = Change { agent, kind, path };
            self.change(&mut change).map(|()| Some(change))
        };
        let made = thread::scope(|scope| join(PLAIN.map(|kind| scope.spawn(move || make(kind)))))?;
        Ok(made.into_iter().flatten().collect())
    }

    /// Repeats the changes on a mount that is cut off, and then calls `kill`. So a change that
    /// returns too early is surely lost. With a link, it would be sent sooner than a kill can come.
    pub(crate) fn change_unheard(
        &self,
        changes: &mut [Change<'_>],
        kill: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        thread::scope(|scope| {
            let threads = changes.iter_mut().map(|change| scope.spawn(|| self.change(change)));
            let threads = Vec::from_iter(threads);
            wait_until(UNHEARD, || threads.iter().all(ScopedJoinHandle::is_finished));
            let (killed, joined) = (kill(), join(threads));
            killed.and(joined).map(drop)
        })
    }

    /// Takes the calls of these changes.
    pub(crate) fn last_calls(&self) -> Vec<Call> {
        self.last.calls.lock().split_off(0)
    }

    pub(crate) fn audit_last(&self, agent: &mut Agent<'_>) -> Result<()> {
        for (kind, path) in self.last.changed.lock().iter() {
            if agent.mount != CONFINED || !path.starts_with("../") {
                agent.insist(*kind, path, Action::Inspect)?;
            }
        }
        Ok(())
    }

    fn change(&self, Change { agent, kind, path }: &mut Change<'_>) -> Result<()> {
        agent.call(*kind, path, Action::Change { id: self.id(), sync: false, wait: false })?;
        self.last.calls.lock().append(&mut agent.calls);
        Ok(())
    }
}

fn join<'a, T>(
    threads: impl IntoIterator<Item = ScopedJoinHandle<'a, Result<T>>>,
) -> Result<Vec<T>> {
    threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
}
