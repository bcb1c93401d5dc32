//! Brings back a replica that has lost its data.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::DevCluster;
use crate::process::POLL;
use crate::status::Counters;

/// Time that each step of a recovery may take.
const RECOVER_PATIENCE: Duration = Duration::from_secs(120);

impl DevCluster {
    /// Recovers replica `id` after its data directory was lost, and reports each step. The other
    /// replicas keep working, and change their view as often as it needs before it may vote.
    ///
    /// # Errors
    /// If there is no such replica, it still has its data, it does not start, or the others are
    /// not enough to bring it back.
    pub fn recover(&self, id: u32, told: impl FnMut(&str)) -> Result<()> {
        self.recover_within(id, RECOVER_PATIENCE, || Ok(()), told)
    }

    /// As [`recover`](Self::recover), but each step may take `patience`, and recovery stops as soon
    /// as `go_on` fails.
    ///
    /// # Errors
    /// As [`recover`](Self::recover), and the error of `go_on`.
    pub fn recover_within(
        &self,
        id: u32,
        patience: Duration,
        go_on: impl Fn() -> Result<()>,
        told: impl FnMut(&str),
    ) -> Result<()> {
        self.replica(id)?.stop()?;
        self.make_data("recover", id)?;
        self.start(id)?;
        self.wait_until_up(id..id + 1)?;
        self.awaken(id, patience, go_on, told)
    }

    /// Waits until replica `id`, which listens because its journal is lost, votes again. The others
    /// change their view for it.
    ///
    /// # Errors
    /// If the others are not enough to bring it back.
    pub fn wait_until_it_votes(&self, id: u32) -> Result<()> {
        self.awaken(id, RECOVER_PATIENCE, || Ok(()), |_| {})
    }

    fn awaken(
        &self,
        id: u32,
        patience: Duration,
        go_on: impl Fn() -> Result<()>,
        mut told: impl FnMut(&str),
    ) -> Result<()> {
        let wait_for = |what: &str, holds: &dyn Fn(&Counters) -> bool| {
            self.wait_for(id, what, patience, &go_on, holds)
        };
        told("it listens to the others");
        let listening = |counters: &Counters| counters.other.get("listening").cloned();
        let bounds = |counters: &Counters| listening(counters).and_then(|l| l.get(1)?.as_u64());
        let view = wait_for("learn what it may have promised", &|c| bounds(c).is_some())?;
        let view = bounds(&view).unwrap_or_default();
        told(&format!("it waits for view {view}"));
        while self.view_of_others(id)? < view {
            let before = self.view_of_others(id)?;
            for other in (0..self.replicas).filter(|other| *other != id) {
                self.process(other).signal(rustix::process::Signal::USR2)?;
            }
            let deadline = Instant::now() + patience;
            while self.view_of_others(id)? == before {
                go_on()?;
                ensure!(Instant::now() < deadline, "the others do not change their view");
                thread::sleep(POLL);
            }
        }
        told("it fetches the state, and the others go on until it may vote");
        let awake = |c: &Counters| listening(c).is_none_or(|listening| listening.is_null());
        wait_for("vote again", &awake).map(drop)
    }

    fn view_of_others(&self, id: u32) -> Result<u64> {
        let others = (0..self.replicas).filter(|other| *other != id);
        let views = others.filter_map(|other| Some(self.status_of(other).counters?.view));
        views.min().context("no other replica answers")
    }

    fn wait_for(
        &self,
        id: u32,
        what: &str,
        patience: Duration,
        go_on: &dyn Fn() -> Result<()>,
        holds: &dyn Fn(&Counters) -> bool,
    ) -> Result<Counters> {
        let deadline = Instant::now() + patience;
        loop {
            go_on()?;
            if let Some(counters) = self.status_of(id).counters.filter(holds) {
                return Ok(counters);
            }
            ensure!(
                Instant::now() < deadline,
                "replica {id} did not {what} within {} s: are all others up?",
                patience.as_secs()
            );
            thread::sleep(POLL);
        }
    }
}
