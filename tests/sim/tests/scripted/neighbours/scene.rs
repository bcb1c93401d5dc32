//! A cluster with a logger, which has a line ordered and then pauses for 200 ms.

use std::mem;
use std::ops::Range;

use bftfs_fs::{Ino, Operation, ROOT, RegisteredClient, Rule};
use bftfs_proto::engine::Input;
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::sites::Sites;

/// The mount of the logger.
pub(crate) const LOGGER: usize = 0;
/// A client that is no administrator.
pub(crate) const USER: u32 = 4;

pub(crate) struct Scene {
    pub(crate) net: Net,
    pub(crate) log: Ino,
    pub(crate) pause: u64,
    /// Without them, the network is local and follows the rule of `net`.
    pub(crate) sites: Option<Sites>,
    /// With them, these packets are lost.
    pub(crate) is_cut: fn(&Packet) -> bool,
    /// The number of the last recall that each replica has sent.
    pub(crate) recalls: [u64; 4],
    /// When the logger's call began or the next one will, and its ticket.
    call: (u64, Option<u64>),
    waits: Vec<u64>,
    timeout_ms: u64,
}

/// The logger's calls, in milliseconds. One that is still waiting counts, too.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) median: u64,
    pub(crate) longest: u64,
    pub(crate) views: u64,
    pub(crate) highest_timeout: u64,
}

pub(crate) fn write(ino: Ino, offset: u64, bytes: usize) -> Operation {
    Operation::Write { ino, offset, append: false, data: vec![7; bytes].into() }
}

pub(crate) fn admit(number: u32, rule: Option<Rule>) -> Operation {
    let record = RegisteredClient { name: "user".into(), key: Some(key(number).public()), rule };
    Operation::SetClient { client: ClientId(USER), record }
}

impl Scene {
    pub(crate) fn new(read_only: bool) -> Self {
        let mut net = Net::new(4);
        net.default_mount(1);
        net.plain(LOGGER, admit(100 + USER, Some(Rule { read_only, ..Rule::default() }))).unwrap();
        let log = net.make_file(LOGGER, ROOT, "log");
        net.run(3 * SECOND);
        let (is_cut, call, waits) = (|_: &Packet| false, (0, None), Vec::new());
        let (pause, recalls) = (200 * MILLI, [0; 4]);
        Self { net, log, pause, sites: None, is_cut, recalls, call, waits, timeout_ms: 0 }
    }

    /// Moves the replicas to their sites, and the mounts to these `homes`.
    pub(crate) fn spread(&mut self, mut sites: Sites, homes: &[usize]) {
        for (at, row) in sites.trips[..4].iter().enumerate() {
            let trips = (0..4).map(ReplicaId).zip(row.map(|trip| trip * MILLI));
            self.net.step(at, Input::RoundTrips(trips.collect()));
        }
        sites.homes = homes.to_vec();
        self.sites = Some(sites);
        self.net.sent.clear();
        self.net.lose(|_| true);
    }

    /// Stops a replica, and has the links of the others report that.
    pub(crate) fn stop(&mut self, id: u32) {
        self.net.hosts[id as usize].runs = false;
        (0..4).for_each(|at| self.net.step(at, Input::Silent(ReplicaId(id))));
    }

    pub(crate) fn run(&mut self, nanos: u64) {
        let end = self.net.nanos + nanos;
        while self.net.nanos < end {
            self.keep_logging();
            self.route();
            let ((at, ticket), is_spread) = (self.call, self.sites.is_some());
            let due = [self.sites.as_ref().and_then(Sites::due), ticket.is_none().then_some(at)];
            let nanos =
                due.into_iter().flatten().fold(end, u64::min).saturating_sub(self.net.nanos);
            self.net.until(nanos.max(1), |net| {
                is_spread && !net.sent.is_empty()
                    || ticket.is_some_and(|it| net.outcomes.contains_key(&it))
            });
        }
        self.route();
    }

    fn keep_logging(&mut self) {
        let now = self.net.nanos;
        match self.call {
            (at, None) if at <= now => {
                let (ino, data) = (self.log, "a line\n".into());
                let line = Operation::Write { ino, offset: 0, append: true, data };
                self.call = (now, Some(self.net.begin_plain(LOGGER, line)));
            }
            (began, Some(ticket)) if self.net.outcomes.contains_key(&ticket) => {
                self.net.outcomes.remove(&ticket).unwrap().unwrap();
                self.waits.push((now - began) / MILLI);
                self.call = (now + self.pause, None);
                let timeout = self.net.hosts[2].replica.status().view_timeout_ms;
                self.timeout_ms = self.timeout_ms.max(timeout);
            }
            _ => {}
        }
    }

    fn route(&mut self) {
        let now = self.net.nanos;
        for packet in mem::take(&mut self.net.sent) {
            if let (Machine(at), Message::Recall(_, number, _)) = (packet.from, &packet.message) {
                self.recalls[at] = *number;
            }
            if let Some(sites) = self.sites.as_mut().filter(|_| !(self.is_cut)(&packet)) {
                sites.send(now, packet);
            }
        }
        for packet in self.sites.iter_mut().flat_map(|sites| sites.arrived(now)) {
            self.net.say(packet.from, packet.to, packet.message);
        }
    }

    /// For so many seconds, keeps `depth` calls under way. Returns how many have ended.
    pub(crate) fn beside(
        &mut self,
        seconds: u64,
        depth: usize,
        mut begin: impl FnMut(&mut Net, u64) -> u64,
    ) -> u64 {
        let (end, mut tickets, mut begun) = (self.net.nanos + seconds * SECOND, Vec::new(), 0);
        while self.net.nanos < end {
            tickets.retain(|ticket| self.net.outcomes.remove(ticket).map(Result::unwrap).is_none());
            while tickets.len() < depth {
                tickets.push(begin(&mut self.net, begun));
                begun += 1;
            }
            self.run(10 * MILLI);
        }
        begun - depth as u64
    }

    /// Each of these mounts makes so many calls, and keeps `depth` under way. Returns the time that
    /// this takes for each call of one mount, in microseconds.
    pub(crate) fn micros(
        &mut self,
        mounts: Range<usize>,
        call: &Operation,
        count: u64,
        depth: usize,
    ) -> u64 {
        let (began, mut all) = (self.net.nanos, vec![(Vec::new(), 0); mounts.len()]);
        while all.iter().any(|(tickets, begun)| *begun < count || !tickets.is_empty()) {
            assert!(self.net.nanos < began + 60 * SECOND, "no answer{}", self.net.summary());
            for (mount, (tickets, begun)) in mounts.clone().zip(&mut all) {
                while *begun < count && tickets.len() < depth {
                    tickets.push(self.net.submit(mount, call.clone()));
                    *begun += 1;
                }
            }
            self.run(MILLI / 2);
            for (tickets, _) in &mut all {
                tickets.retain(|it| self.net.outcomes.remove(it).map(Result::unwrap).is_none());
            }
        }
        (self.net.nanos - began) / count / 1000
    }

    /// The bytes of requests that replicas have sent from one site to another.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.sites.as_ref().map_or(0, |sites| sites.copied_bytes)
    }

    /// The figures since they were last asked for. Views count from the start.
    pub(crate) fn figures(&mut self) -> Figures {
        let mut waits = mem::take(&mut self.waits);
        waits.extend(self.call.1.map(|_| (self.net.nanos - self.call.0) / MILLI));
        waits.sort_unstable();
        let status = self.net.hosts[2].replica.status();
        Figures {
            median: waits[waits.len() / 2],
            longest: waits[waits.len() - 1],
            views: status.view,
            highest_timeout: mem::take(&mut self.timeout_ms).max(status.view_timeout_ms),
        }
    }
}
