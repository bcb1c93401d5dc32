//! Makes and mends the faults of a plan, and records when they really happened.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_dev::lies::{Lies, Stage};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::cluster::{Cluster, GOOD_LINK};
use crate::history::{Effect, Episode, MOUNTS, Micros, Span};
use crate::plan::{Change, Fault, Lane, Means, Step, Trouble};
use crate::workload::Round;

pub(crate) struct Nemesis<'a> {
    cluster: &'a Cluster,
    /// When the round ends, and every fault with it that is not awaited.
    until: Micros,
    /// Whether the lane with the awaited faults is not done.
    is_busy: AtomicBool,
    round: &'a Round,
    /// Held during an outage and during an unmount. A mount that is told to end cannot wait for a
    /// quorum for ever.
    quorum: Mutex<()>,
    pub(crate) episodes: Mutex<Vec<Episode>>,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        until: Micros,
        lanes: &[Lane],
        round: &'a Round,
    ) -> Self {
        let is_busy = AtomicBool::new(lanes.iter().any(|lane| is_awaited(lane)));
        let (quorum, episodes) = Default::default();
        Self { cluster, until, is_busy, round, quorum, episodes }
    }

    /// Whether the round will still go on after this time.
    pub(crate) fn goes_on_after(&self, pause: Micros) -> bool {
        self.cluster.clock.now() + pause < self.until || self.is_busy.load(Ordering::Relaxed)
    }

    pub(crate) fn follow(&self, lane: &[Step]) -> Result<()> {
        let followed = lane.iter().try_for_each(|step| {
            self.pause(step.pause_ms);
            let is_due = step.fault.is_awaited() || self.cluster.clock.now() < self.until;
            if is_due { self.make(&step.fault, step.length_ms) } else { Ok(()) }
        });
        if is_awaited(lane) {
            self.is_busy.store(false, Ordering::Relaxed);
        }
        followed
    }

    fn make(&self, fault: &Fault, length_ms: u64) -> Result<()> {
        let cluster = self.cluster;
        match *fault {
            Fault::Link { host, mbit, delay_ms, loss_permille } => {
                self.record(fault, Effect::None, || {
                    let rate = NonZeroU64::new(mbit * 1_000_000);
                    self.shape(host, rate, Duration::from_millis(delay_ms), loss_permille)?;
                    self.pause(length_ms);
                    self.shape(host, GOOD_LINK.rate, GOOD_LINK.delay, 0)
                })
            }
            Fault::Mount(mount, Means::Kill) => {
                let (host, mut last) = (MOUNTS[mount], self.round.change_last(cluster, mount)?);
                self.record(fault, Effect::Killed(mount), || {
                    self.round.has_killed.store(true, Ordering::Relaxed);
                    self.disable(host, Means::Cut)?;
                    let killed = self.round.change_unheard(&mut last, || cluster.kill(host));
                    let linked = self.bring_back(host, Means::Cut);
                    killed.and(linked)?;
                    let _reserved = cluster.reserve_mount(mount);
                    self.pause(length_ms);
                    cluster.mount(mount)
                })
            }
            Fault::Mount(mount, means) => {
                // Its programs end later, so that the fault follows at once.
                let _last = self.round.change_last(cluster, mount)?;
                let away = || self.take_away(&[MOUNTS[mount]], means, length_ms);
                self.record(fault, Effect::Away(mount), away)
            }
            Fault::Unmount(mount) => {
                let _reserved = cluster.reserve_mount(mount);
                let _quorum = self.quorum.lock();
                let episode = unmount(cluster, mount)?;
                self.episodes.lock().push(episode);
                self.pause(length_ms);
                cluster.mount(mount)
            }
            Fault::Logs => {
                let stall = || cluster.with_stalled_logs(|| self.pause(length_ms));
                self.record(fault, Effect::None, stall)
            }
            Fault::Replicas(ref hosts, means) => {
                let effect = if hosts.len() > 1 { Effect::Outage } else { Effect::None };
                let _quorum = (effect == Effect::Outage).then(|| self.quorum.lock());
                self.record(fault, effect, || self.take_away(hosts, means, length_ms))
            }
            Fault::Bucket(host, how) => self.record(fault, Effect::None, || {
                cluster.disturb_bucket(host, Some(how))?;
                thread::sleep(Duration::from_millis(length_ms));
                cluster.disturb_bucket(host, None)
            }),
            Fault::Lie(host, role) => self.record(fault, Effect::None, || {
                self.corrupt(host, role)?;
                thread::sleep(Duration::from_millis(length_ms));
                cluster.kill(host)?;
                cluster.start_replica(host)
            }),
            Fault::Change { change, trouble, .. } => {
                cluster.wait_until_ready()?;
                self.record(fault, Effect::None, || self.change(change, trouble, length_ms))
            }
        }
    }

    /// Has a replica play a role, and waits until it has lied.
    fn corrupt(&self, host: &'static str, role: &str) -> Result<()> {
        let (cluster, hosts) = (self.cluster, self.cluster.members());
        cluster.kill(host)?;
        let stage = Stage {
            sockets: hosts.iter().map(|host| cluster.socket(host)).collect(),
            liar: hosts.iter().position(|other| *other == host).context("it is no member")?,
            lies: Lies::from_now_on(cluster.log(host)),
            kill: &|id| cluster.kill(hosts[id]),
            restart: &|id| cluster.start_replica(hosts[id]),
        };
        cluster.start_liar(host, role)?;
        stage.provoke(role.parse()?)
    }

    fn change(&self, change: Change, trouble: Option<Trouble>, length_ms: u64) -> Result<()> {
        let cluster = self.cluster;
        match trouble {
            Some(Trouble::Lie(host, role)) => self.corrupt(host, role)?,
            Some(Trouble::Away(host, means)) => self.disable(host, means)?,
            None => {}
        }
        cluster.change(change, trouble)?;
        // It comes back, and knows nothing of the change.
        if let Some(Trouble::Away(host, means)) = trouble {
            self.bring_back(host, means)?;
        }
        thread::sleep(Duration::from_millis(length_ms));
        match trouble {
            // It need not notice that it is no member any more.
            Some(Trouble::Lie(host, _) | Trouble::Away(host, _))
                if change.former() == Some(host) =>
            {
                return cluster.switch_off(host);
            }
            Some(Trouble::Lie(host, _)) => {
                cluster.kill(host)?;
                cluster.start_replica(host)?;
            }
            Some(Trouble::Away(..)) | None => {}
        }
        // Every other one stops by itself.
        change.former().map_or(Ok(()), |host| cluster.wait(host).map(drop))
    }

    fn record(
        &self,
        fault: &Fault,
        effect: Effect,
        make: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let start = self.cluster.clock.now();
        let made = make();
        let span = Span { start, end: self.cluster.clock.now() };
        let (kind, detail) = (fault.kind(), format!("{fault:?}"));
        self.episodes.lock().push(Episode { kind, detail, span, effect });
        made
    }

    fn take_away(&self, hosts: &[&'static str], means: Means, length_ms: u64) -> Result<()> {
        hosts.iter().try_for_each(|host| self.disable(host, means))?;
        self.pause(length_ms);
        // All of them, even if one fails.
        let mended: Vec<_> = hosts.iter().map(|host| self.bring_back(host, means)).collect();
        mended.into_iter().collect()
    }

    fn disable(&self, host: &str, means: Means) -> Result<()> {
        match means {
            Means::Stop => self.cluster.signal(host, Signal::STOP),
            Means::Cut => self.cluster.testbed().change_link(host, |link| link.cut = true),
            Means::Kill => self.cluster.kill(host),
        }
    }

    fn bring_back(&self, host: &'static str, means: Means) -> Result<()> {
        match means {
            Means::Stop => self.cluster.signal(host, Signal::CONT),
            Means::Cut => self.cluster.testbed().change_link(host, |link| link.cut = false),
            Means::Kill => self.cluster.start_replica(host),
        }
    }

    fn shape(
        &self,
        host: &str,
        rate: Option<NonZeroU64>,
        delay: Duration,
        loss: u16,
    ) -> Result<()> {
        let testbed = self.cluster.testbed();
        testbed.change_link(host, |link| (link.rate, link.delay) = (rate, delay))?;
        testbed.set_loss(host, loss)
    }

    fn pause(&self, ms: u64) {
        let left = self.until.saturating_sub(self.cluster.clock.now());
        thread::sleep(Duration::from_micros(left.min(ms * 1000)));
    }
}

fn is_awaited(lane: &[Step]) -> bool {
    lane.iter().any(|step| step.fault.is_awaited())
}

pub(crate) fn unmount(cluster: &Cluster, mount: usize) -> Result<Episode> {
    let start = cluster.clock.now();
    let effect = cluster.unmount(mount)?;
    let span = Span { start, end: cluster.clock.now() };
    Ok(Episode {
        kind: Fault::Unmount(mount).kind(),
        detail: MOUNTS[mount].to_owned(),
        span,
        effect,
    })
}
