//! Renews the session, and keeps files alive that are open here while other mounts unlink them.
//!
//! The replicas keep a file that another mount unlinks until every mount has been told. So each
//! renewal asks which files were unlinked. The mount has those kept that are open here, and
//! acknowledges the answer with the next renewal.

use std::sync::Arc;
use std::time::Duration;

use bftfs_fs::{Credentials, Ino, Operation};
use parking_lot::Mutex;
use tracing::warn;

use super::client::Client;
use super::files::Files;
use super::releases::Releases;
use super::timer::Ticket;
use super::wire::{Held, Unlinked};
use super::{Backend, Completion, Error};

/// The pause before the renewal that acknowledges unlinked files: a process that has just looked
/// one of them up may be about to open it.
const LINGER: Duration = Duration::from_millis(100);
/// The interval is divided by this after unlinked files were reported, and after a failure.
const HURRY: u32 = 6;

/// The renewal of one session.
pub(crate) struct Renewal<C> {
    client: Arc<Client<C>>,
    files: Arc<Files>,
    releases: Arc<Releases<C>>,
    state: Mutex<State>,
}

struct State {
    interval: Duration,
    /// The number to acknowledge, see [`Operation::Subscribe`]. At first all: nothing is open yet.
    seen: u64,
    /// The last answer reported unlinked files.
    is_busy: bool,
    next: Option<Ticket>,
}

/// An answer to a renewal.
#[derive(Clone, Copy)]
struct Heard {
    /// Files were unlinked.
    any: bool,
    /// There are more than one answer holds.
    more: bool,
}

impl<C: Backend> Renewal<C> {
    pub(super) fn new(
        client: &Arc<Client<C>>,
        files: &Arc<Files>,
        releases: &Arc<Releases<C>>,
    ) -> Self {
        let state = State { interval: Duration::MAX, seen: u64::MAX, is_busy: false, next: None };
        Self {
            client: Arc::clone(client),
            files: Arc::clone(files),
            releases: Arc::clone(releases),
            state: Mutex::new(state),
        }
    }

    /// See [`Session::keep`](super::Session::keep).
    pub(super) fn start(self: &Arc<Self>, interval: Duration, first: Completion<()>) {
        self.state.lock().interval = interval;
        self.renew(Some(first));
    }

    /// Renews at once: the replicas tell a new session nothing before it asks.
    pub(super) fn restart(&self) {
        let next = self.state.lock().next.take();
        next.into_iter().for_each(|next| self.client.hasten(next));
    }

    fn renew(self: &Arc<Self>, first: Option<Completion<()>>) {
        let seen = self.state.lock().seen;
        let this = Arc::clone(self);
        let next = move |answer: Result<Unlinked, Error>| {
            if let Some(first) = first {
                first.finish(answer.as_ref().map(|_| ()).map_err(|error| *error));
            }
            match answer {
                Ok(unlinked) => {
                    // A file that is being created is open, but has no number here yet. It may have
                    // been unlinked already.
                    let later = Arc::clone(&this);
                    this.files.after_creations(Box::new(move || later.keep_open_files(unlinked)));
                }
                Err(error) => {
                    warn!("cannot renew the session: {error}; trying again");
                    this.renew_later(None);
                }
            }
        };
        self.client.ask_for_mount(Credentials::default(), Operation::Subscribe { seen }, next);
    }

    /// Plans the next renewal; `heard` is `None` after a failure.
    fn renew_later(self: &Arc<Self>, heard: Option<Heard>) {
        let mut state = self.state.lock();
        let any = heard.is_some_and(|heard| heard.any);
        let was_busy = std::mem::replace(&mut state.is_busy, any);
        let pause = match heard {
            Some(Heard { more: true, .. }) => Duration::ZERO,
            Some(Heard { any: true, .. }) => LINGER.min(state.interval),
            Some(_) if !was_busy => state.interval,
            Some(_) | None => state.interval / HURRY,
        };
        state.next = Some(self.client.later(self, pause, |this| this.renew(None)));
    }

    /// Has those of the unlinked files kept that are open here.
    fn keep_open_files(self: &Arc<Self>, unlinked: Unlinked) {
        let Unlinked { seen, inos, more } = unlinked;
        let any = !inos.is_empty();
        let open = self.files.open_among(inos);
        let this = Arc::clone(self);
        let next = move |held: Result<Vec<Ino>, Error>| match held {
            Ok(_) => {
                this.state.lock().seen = seen;
                this.renew_later(Some(Heard { any, more }));
            }
            // Not acknowledged, so the replicas report these files again.
            Err(error) => {
                warn!("cannot keep unlinked files that are open: {error}; trying again");
                this.renew_later(None);
            }
        };
        if open.is_empty() { next(Ok(open)) } else { self.hold(open, next) }
    }

    /// Has the replicas keep orphans for this mount, and passes on which they keep.
    pub(crate) fn hold(
        self: &Arc<Self>,
        inos: Vec<Ino>,
        next: impl FnOnce(Result<Vec<Ino>, Error>) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let operation = Operation::Hold { inos };
        let held = move |held: Result<Held, Error>| {
            let held = held.map(|held| held.0);
            this.kept(held.as_deref().unwrap_or_default());
            next(held);
        };
        self.client.ask_for_mount(Credentials::default(), operation, held);
    }

    /// The replicas keep these orphans. Those that are not open here any more are released.
    pub(super) fn kept(&self, inos: &[Ino]) {
        let unused = inos.iter().filter(|ino| self.files.orphaned(**ino));
        unused.for_each(|ino| self.releases.release(*ino));
    }
}
