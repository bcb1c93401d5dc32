//! Makes and mends the faults of a plan, and records when they really happened.

use std::num::NonZeroU64;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::cluster::{Cluster, GOOD_LINK};
use crate::history::{Effect, Episode, MOUNTS, Micros, Span};
use crate::plan::{Fault, Means, Step};

pub(crate) struct Nemesis<'a> {
    cluster: &'a Cluster,
    /// When the round ends, and every fault with it.
    until: Micros,
    /// Held during an outage and during an unmount. A mount that is told to end cannot wait for a
    /// quorum for ever.
    quorum: Mutex<()>,
    pub(crate) episodes: Mutex<Vec<Episode>>,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(cluster: &'a Cluster, until: Micros) -> Self {
        Self { cluster, until, quorum: Mutex::new(()), episodes: Mutex::default() }
    }

    pub(crate) fn follow(&self, lane: &[Step]) -> Result<()> {
        for step in lane {
            self.pause(step.pause_ms);
            if self.cluster.clock.now() < self.until {
                self.make(&step.fault, step.length_ms)?;
            }
        }
        Ok(())
    }

    fn make(&self, fault: &Fault, length_ms: u64) -> Result<()> {
        let cluster = self.cluster;
        match *fault {
            Fault::Link { host, mbit, delay_ms, loss_permille } => {
                self.record("bad link", fault, Effect::None, || {
                    let rate = NonZeroU64::new(mbit * 1_000_000);
                    self.shape(host, rate, Duration::from_millis(delay_ms), loss_permille)?;
                    self.pause(length_ms);
                    self.shape(host, GOOD_LINK.rate, GOOD_LINK.delay, 0)
                })
            }
            Fault::Mount(mount, Means::Kill) => {
                self.record("mount killed", fault, Effect::Killed(mount), || {
                    cluster.kill(MOUNTS[mount])?;
                    let _reserved = cluster.reserve_mount(mount);
                    self.pause(length_ms);
                    cluster.mount(mount)
                })
            }
            Fault::Mount(mount, means) => {
                let kind = if means == Means::Cut { "mount cut off" } else { "mount stopped" };
                let away = || self.take_away(&[MOUNTS[mount]], means, length_ms);
                self.record(kind, fault, Effect::Away(mount), away)
            }
            Fault::Unmount(mount) => {
                let _reserved = cluster.reserve_mount(mount);
                let _quorum = self.quorum.lock();
                let episode = unmount(cluster, mount)?;
                self.episodes.lock().push(episode);
                self.pause(length_ms);
                cluster.mount(mount)
            }
            Fault::Replicas(ref hosts, means) => {
                let (kind, effect) = match (hosts.len(), means) {
                    (1, Means::Stop) => ("replica stopped", Effect::None),
                    (1, Means::Cut) => ("replica cut off", Effect::None),
                    (1, Means::Kill) => ("replica killed", Effect::None),
                    _ => ("outage", Effect::Outage),
                };
                let _quorum = (effect == Effect::Outage).then(|| self.quorum.lock());
                self.record(kind, fault, effect, || self.take_away(hosts, means, length_ms))
            }
            Fault::Lie(host, role) => self.record("replica lies", fault, Effect::None, || {
                cluster.kill(host)?;
                cluster.start_liar(host, role)?;
                self.pause(length_ms);
                cluster.kill(host)?;
                cluster.start_replica(host)
            }),
            Fault::NewKey(host) => {
                self.record("replica gets a key", fault, Effect::None, || cluster.change_key(host))
            }
        }
    }

    fn record(
        &self,
        kind: &'static str,
        fault: &Fault,
        effect: Effect,
        make: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let start = self.cluster.clock.now();
        let made = make();
        let span = Span { start, end: self.cluster.clock.now() };
        self.episodes.lock().push(Episode { kind, detail: format!("{fault:?}"), span, effect });
        made
    }

    fn take_away(&self, hosts: &[&'static str], means: Means, length_ms: u64) -> Result<()> {
        let cluster = self.cluster;
        hosts.iter().try_for_each(|host| match means {
            Means::Stop => cluster.signal(host, Signal::STOP),
            Means::Cut => cluster.testbed().change_link(host, |link| link.cut = true),
            Means::Kill => cluster.kill(host),
        })?;
        self.pause(length_ms);
        let mend = |host: &&'static str| match means {
            Means::Stop => cluster.signal(host, Signal::CONT),
            Means::Cut => cluster.testbed().change_link(host, |link| link.cut = false),
            Means::Kill => cluster.start_replica(host),
        };
        // All of them, even if one fails.
        let mended: Vec<_> = hosts.iter().map(mend).collect();
        mended.into_iter().collect()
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

pub(crate) fn unmount(cluster: &Cluster, mount: usize) -> Result<Episode> {
    let start = cluster.clock.now();
    let effect = cluster.unmount(mount)?;
    let span = Span { start, end: cluster.clock.now() };
    Ok(Episode { kind: "unmount", detail: MOUNTS[mount].to_owned(), span, effect })
}
