//! A Byzantine replica, for tests and measurements. The core is a correct one; an adversary between
//! the driver and the links alters what it sends and receives.
//!
//! The same program can also pretend to be of an older or newer release.

mod confession;

use std::time::Duration;

use bftfs_adversary::{Adversary, Outgoing, Payload, Role};
use bftfs_net::links::{EventSender, event_queue};
use bftfs_net::{Clock, Event, Events, Forged, Links};
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{interval, sleep};
use tracing::warn;

use crate::level;
use crate::startup::Node;
use confession::Confession;

/// Interval at which the adversary may send messages of its own.
const TICK: Duration = Duration::from_millis(50);

/// How the replica misbehaves.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ByzantineOptions {
    /// Misbehave in this role
    #[arg(long = "byzantine", value_name = "ROLE")]
    role: Option<Role>,
    /// Start to misbehave at the first SIGUSR1, stop at the second, and so on
    #[arg(long = "byzantine-on-signal", requires = "role")]
    on_signal: bool,
    /// Pretend to be the program of this level. fallocate(2) then needs a future level
    #[arg(long)]
    level: Option<u32>,
}

impl ByzantineOptions {
    /// Pretends to be of another release from now on, if that is wanted.
    pub(crate) fn pretend(&self) {
        self.level.into_iter().for_each(level::pretend);
    }
}

/// Puts the adversary between the links and the driver, which must use the returned links and
/// events.
pub(crate) fn interpose(
    node: &Node,
    byzantine_options: ByzantineOptions,
    links: Links,
    events: Events,
) -> anyhow::Result<(Links, Events)> {
    let Some(role) = byzantine_options.role else { return Ok((links, events)) };
    warn!("replica {} is Byzantine on purpose: {role}", node.me);
    let (diverted, outgoing) = links.diverted();
    let (onward, heard) = event_queue();
    let seed = u64::from(node.me.0);
    let adversary =
        Adversary::new(role, node.file.cluster(), node.me, node.identity.signer(), seed);
    let (me, active) = (Principal::Replica(node.me), !byzantine_options.on_signal);
    let confession = Confession::default();
    let interposer = Interposer { me, adversary, confession, active, clock: node.clock, links };
    tokio::spawn(interposer.run(outgoing, events, onward, signal(SignalKind::user_defined1())?));
    Ok((diverted, heard))
}

struct Interposer {
    me: Principal,
    adversary: Adversary,
    confession: Confession,
    active: bool,
    clock: Clock,
    links: Links,
}

impl Interposer {
    /// Plays the role until the process ends.
    async fn run(
        mut self,
        mut outgoing: mpsc::UnboundedReceiver<(To, Message)>,
        mut events: Events,
        onward: EventSender,
        mut usr1: Signal,
    ) {
        let mut tick = interval(TICK);
        loop {
            tokio::select! {
                Some((to, message)) = outgoing.recv() => self.on_output(to, &message),
                event = events.recv() => {
                    // Backpressure: while the driver is busy, the adversary receives nothing
                    // either.
                    if self.on_event(&event) && !onward.send(self.me, 0, event).await {
                        return;
                    }
                }
                Some(()) = usr1.recv() => self.toggle(),
                _ = tick.tick(), if self.active => {
                    let outgoing = self.adversary.tick(self.clock.now());
                    self.confession.invented(&outgoing);
                    self.transmit(outgoing);
                }
            }
        }
    }

    /// Handles a message that the core sends.
    fn on_output(&mut self, to: To, message: &Message) {
        if self.active {
            let outgoing = self.adversary.send(self.clock.now(), to, message);
            let receivers = match to {
                To::One(_) => 1,
                To::Replicas => self.links.replicas() - 1,
            };
            self.confession.sent(message, receivers, &outgoing);
            self.transmit(outgoing);
        } else {
            self.links.send(to, message);
        }
    }

    /// Returns whether the core receives this event.
    fn on_event(&mut self, event: &Event) -> bool {
        match event {
            Event::Message(from, message) if self.active => {
                let is_heard = self.adversary.receive(self.clock.now(), *from, message);
                if !is_heard {
                    self.confession.ignored(message);
                }
                is_heard
            }
            _ => true,
        }
    }

    fn toggle(&mut self) {
        self.active = !self.active;
        let state = if self.active { "misbehaves" } else { "follows the protocol" };
        warn!("this replica now {state}");
    }

    fn transmit(&self, outgoing: Vec<Outgoing>) {
        for Outgoing { to, delay_nanos, payload } in outgoing {
            let links = self.links.clone();
            if delay_nanos == 0 {
                transmit(&links, to, payload);
            } else {
                tokio::spawn(async move {
                    sleep(Duration::from_nanos(delay_nanos)).await;
                    transmit(&links, to, payload);
                });
            }
        }
    }
}

fn transmit(links: &Links, to: Principal, payload: Payload) {
    let forged = match payload {
        Payload::Message(message) => return links.send(To::One(to), &message),
        Payload::BadMac(message) => Forged::BadMac(message.encode()),
        Payload::Sealed(bytes) => Forged::Sealed(bytes.into()),
        Payload::Raw(bytes) => Forged::Raw(bytes.into()),
    };
    links.send_forged(to, &forged);
}
