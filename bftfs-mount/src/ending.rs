//! After the unmount: sends what is left, saves what cannot be sent, and says how far that is.

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use bftfs_file_client::FileClient;
use tracing::{error, info, warn};

use crate::backlog::{Backlog, TICK};
use crate::calls::Volume;
use crate::control::{Followers, News};
use crate::mappings::Mappings;
use crate::serve::Watch;
use crate::stopping::{SILENCE_MAX, Stopping};

/// How long the return of delegations may take. Otherwise they end with the session.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts to save lost changes.
const SAVE_PAUSE: Duration = Duration::from_secs(5);
/// What the service manager is asked to wait after each sign of life.
const EXTENSION: Duration = Duration::from_secs(30);
/// After the first sign of life, the log has one of so many.
const LOGGED_PART: u32 = 5;

/// A mount that is unmounted.
#[derive(Debug)]
pub(crate) struct Ending<'a> {
    backlog: &'a Backlog,
    watch: &'a Watch,
    stopping: &'a Stopping,
    followers: &'a Followers,
    ticks: u32,
    /// No second signal has ended the wait for the replicas.
    is_wanted: bool,
}

impl<'a> Ending<'a> {
    pub(crate) fn begin(
        backlog: &'a Backlog,
        watch: &'a Watch,
        stopping: &'a Stopping,
        followers: &'a Followers,
    ) -> Self {
        followers.tell(&News::Ending);
        bftfs_ops::notify_stopping("unmounted", EXTENSION);
        Self { backlog, watch, stopping, followers, ticks: 0, is_wanted: true }
    }

    /// Writes what mappings have changed. It comes first: a delegation may take it.
    pub(crate) fn write(&mut self, mappings: &mut Mappings<'_>, volume: &Volume) {
        let mut shown = Instant::now();
        mappings.write(volume, self.backlog, || {
            if shown.elapsed() >= TICK {
                shown = Instant::now();
                self.show("writing what mappings changed; a second signal gives it up".to_owned());
            }
            self.goes_on()
        });
    }

    /// Sends while the replicas take changes. The rest is lost.
    pub(crate) fn send(&mut self) {
        let (backlog, connection) = (self.backlog, &self.backlog.connection);
        // From here on, files that are still open add nothing.
        if connection.leave(Duration::ZERO) {
            return;
        }
        let is_sent = backlog.send(|left| {
            self.show(format!("{left}; a second signal gives them up"));
            self.goes_on()
        });
        self.followers.tell(&News::Ending);
        if !self.is_wanted {
            warn!("a second signal ends the wait for the replicas");
        } else if !is_sent && self.stopping.gives_up() {
            warn!("no quorum of replicas answered for {SILENCE_MAX:?}: the mount gives up");
        } else if !is_sent {
            let patience = backlog.patience;
            warn!("no quorum of replicas took changes within {patience:?}: the mount gives up");
        } else if connection.leave(RETURN_TIMEOUT) {
            return;
        }
        connection.step(FileClient::abandon);
        self.followers.tell(&News::Ending);
    }

    /// Waits until lost changes are on a local disk. Only a second signal gives them up.
    pub(crate) fn save(&mut self) {
        let rescuer = &self.backlog.rescuer;
        let mut is_told = false;
        while rescuer.status().unsaved > 0 {
            let tried = rescuer.retry();
            while tried.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                if !is_told {
                    self.show("saving lost changes".to_owned());
                }
            }
            if rescuer.status().unsaved == 0 {
                return;
            }
            // No more time is asked for: a full disk must not keep the machine from stopping.
            if !std::mem::replace(&mut is_told, true) {
                let stuck = format!(
                    "lost changes cannot be saved (the log says why); process {} tries on until a \
                     second signal",
                    std::process::id()
                );
                error!("{stuck}");
                bftfs_ops::notify_stopping(&stuck, EXTENSION);
                self.tell_last(&News::Stalled(stuck));
            }
            if self.watch.insists_within(SAVE_PAUSE) {
                return;
            }
        }
    }

    /// Returns what the mount has lost, if anything.
    pub(crate) fn finish(self) -> Option<String> {
        self.stopping.end(&self.backlog.rescuer);
        self.tell_last(&News::Done);
        self.backlog.loss()
    }

    fn goes_on(&mut self) -> bool {
        self.is_wanted = self.is_wanted && !self.watch.insists_within(Duration::ZERO);
        self.is_wanted && !self.stopping.gives_up()
    }

    fn tell_last(&self, last: &News) {
        self.backlog.loss().into_iter().for_each(|loss| self.followers.tell(&News::Lost(loss)));
        self.followers.tell(last);
    }

    fn show(&mut self, progress: String) {
        if self.ticks.is_multiple_of(LOGGED_PART) {
            info!("{progress}");
        }
        self.ticks += 1;
        bftfs_ops::notify_stopping(&progress, EXTENSION);
        self.followers.tell(&News::Waiting(progress));
    }
}
