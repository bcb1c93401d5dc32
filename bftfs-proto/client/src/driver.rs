//! The one task of a client: it joins the links and the timer to the [`Connection`].

use std::collections::BTreeSet;
use std::path::{PathBuf, absolute};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bftfs_config::ClusterFile;
use bftfs_file_client::ClientHost;
use bftfs_net::clock::nanos;
use bftfs_net::counters::CounterReport;
use bftfs_net::{Clock, Event, Events, LinkError, Links};
use bftfs_proto::Digest;
use bftfs_proto::client::{Client, ClientInput, ClientOutput};
use bftfs_proto::config::quorum;
use bftfs_proto::message::Message;
use bftfs_proto::types::{Mono, Now, Principal, ReplicaId};
use tokio::sync::{Notify, mpsc};
use tokio::task::coop::consume_budget;
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use crate::{Connection, Readiness};

/// Events that are handled before outputs are sent, so that requests are signed in batches.
const EVENTS_MAX: usize = 64;
/// How long a closing client waits for the replicas to close its session.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// How often a client without a quorum reads its cluster file.
const REREAD_PAUSE: Duration = Duration::from_secs(2);

/// What a handle asks of the links.
pub(crate) enum Job {
    Ready { timeout: Duration, reply: Sender<Readiness> },
    Count(Sender<CounterReport>),
    Close(Sender<bool>),
}

pub(crate) struct Driver {
    connection: Connection<Client>,
    links: Links,
    /// The id of the cluster, and its file.
    file: (Digest, PathBuf),
    clock: Clock,
    connected: BTreeSet<ReplicaId>,
    /// There was a quorum of connections, and there is none now.
    is_cut_off: bool,
    /// Calls wait for a quorum, which may be connected.
    do_calls_wait: bool,
    /// Those who wait for a quorum, with their deadlines.
    waiting: Vec<(Mono, Sender<Readiness>)>,
    /// For the next step of the host.
    inputs: Vec<ClientInput>,
    /// Once the client is being closed: when to stop waiting for the replicas.
    closing_until: Option<Mono>,
    closer: Option<Sender<bool>>,
    is_session_closed: bool,
}

impl Driver {
    pub(crate) fn new(
        connection: Connection<Client>,
        links: Links,
        file: &ClusterFile,
        clock: Clock,
    ) -> Self {
        Self {
            connection,
            links,
            // The program may change its working directory.
            file: (file.id, absolute(&file.path).unwrap_or_else(|_| file.path.clone())),
            clock,
            connected: BTreeSet::new(),
            is_cut_off: false,
            do_calls_wait: false,
            waiting: Vec::new(),
            inputs: Vec::new(),
            closing_until: None,
            closer: None,
            is_session_closed: false,
        }
    }

    /// Runs until a handle closes the client, or the last one is dropped.
    pub(crate) async fn run(
        mut self,
        mut jobs: mpsc::UnboundedReceiver<Job>,
        mut events: Events,
        woken: Arc<Notify>,
    ) {
        let timer = tokio::time::sleep(Duration::ZERO);
        let replaced = replacement(self.file.clone());
        tokio::pin!(timer, replaced);
        let (mut armed, mut is_current) = (Some(Mono(0)), true);
        while !self.is_over() {
            let mut is_due = false;
            tokio::select! {
                job = jobs.recv(), if self.closing_until.is_none() => self.on_job(job),
                event = events.recv() => self.on_events(event, &mut events),
                // Otherwise calls that fail at once, and are repeated, would starve the links.
                () = woken.notified() => consume_budget().await,
                () = &mut timer, if armed.is_some() => (armed, is_due) = (None, true),
                () = &mut replaced, if is_current && (self.do_calls_wait || !self.has_quorum()) => {
                    is_current = false;
                    self.connection.supersede();
                }
            }
            let due = self.step(is_due);
            self.answer_waiting();
            let deadlines = self.waiting.iter().map(|(deadline, _)| *deadline);
            let due = deadlines.chain(due).chain(self.closing_until).min();
            if let Some(due) = due.filter(|due| armed != Some(*due)) {
                timer.as_mut().reset(self.clock.instant(due).into());
            }
            armed = due;
        }
        self.links.close().await;
        if let Some(reply) = self.closer.take() {
            let _ = reply.send(self.connection.client(Client::session).is_none());
        }
    }

    /// Whether the client was closed and the replicas have closed the session or cannot be reached.
    fn is_over(&self) -> bool {
        let cannot = |until| !self.has_quorum() || until <= self.clock.now().mono;
        self.closing_until.is_some_and(|until| self.is_session_closed || cannot(until))
    }

    fn on_job(&mut self, job: Option<Job>) {
        let now = self.clock.now().mono;
        match job {
            Some(Job::Ready { timeout, reply }) => {
                self.waiting.push((now.after(nanos(timeout)), reply));
            }
            Some(Job::Count(reply)) => drop(reply.send(self.links.counters())),
            Some(Job::Close(reply)) => {
                self.closer = Some(reply);
                self.on_job(None);
            }
            None => {
                self.closing_until = Some(now.after(nanos(CLOSE_WAIT)));
                self.inputs.push(ClientInput::Leave);
            }
        }
    }

    fn on_events(&mut self, first: Event, events: &mut Events) {
        let others = std::iter::from_fn(|| events.try_recv());
        for event in std::iter::once(first).chain(others).take(EVENTS_MAX) {
            match event {
                Event::Message(Principal::Replica(id), message) => {
                    let is_proof = matches!(*message, Message::Members(_));
                    self.inputs.push(ClientInput::Message(id, message));
                    if is_proof {
                        // The links follow before the next event, which may be of a former machine.
                        return;
                    }
                }
                Event::Connected(Principal::Replica(id)) => {
                    self.connected.insert(id);
                    if self.has_quorum() && std::mem::take(&mut self.is_cut_off) {
                        info!("a quorum of replicas is connected again");
                    }
                    self.inputs.push(ClientInput::Connected(id));
                }
                Event::Disconnected(Principal::Replica(id)) => {
                    let had_quorum = self.has_quorum();
                    self.connected.remove(&id);
                    if had_quorum && !self.has_quorum() && self.closing_until.is_none() {
                        self.is_cut_off = true;
                        let readiness = self.readiness();
                        warn!("calls wait, and nothing is served from the cache: {readiness}");
                    }
                }
                Event::Refused(Principal::Replica(id)) => {
                    self.inputs.push(ClientInput::Refused(id));
                }
                // A client has no links to clients.
                _ => {}
            }
        }
    }

    /// Gives the host its inputs, and carries out what it wants. Returns when it is due next.
    fn step(&mut self, is_due: bool) -> Option<Mono> {
        let Self { connection, links, file, inputs, is_session_closed, do_calls_wait, .. } = self;
        let input = |host: &mut ClientHost, now: Now| {
            inputs.drain(..).for_each(|input| host.handle(now, input));
            if is_due {
                for (from, age) in links.bulk_ages() {
                    host.client.note_bulk(from, Mono(now.mono.0.saturating_sub(nanos(age))));
                }
                host.on_timeout(now);
            }
            *do_calls_wait = host.quorum_missing_since().is_some();
        };
        connection.drive(input, |output| match output {
            ClientOutput::Send { to, message } => links.send(to, &message),
            ClientOutput::Left => *is_session_closed = true,
            ClientOutput::Members(members) => {
                info!("replicas have changed: following generation {}", members.generation);
                links.follow(&members);
                // The disk may be slow.
                let (id, file) = file.clone();
                spawn_blocking(move || ClusterFile::update_of(id, &file, &members));
            }
            // The connection has handled these.
            ClientOutput::Event(_) | ClientOutput::Complete { .. } => {}
        })
    }

    fn has_quorum(&self) -> bool {
        self.connected.len() >= quorum(self.links.replicas())
    }

    fn answer_waiting(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let (now, readiness) = (self.clock.now().mono, self.readiness());
        let is_over = |(deadline, _): &mut (Mono, _)| readiness.is_ready() || *deadline <= now;
        for (_, reply) in self.waiting.extract_if(.., is_over) {
            let _ = reply.send(readiness.clone());
        }
    }

    fn readiness(&self) -> Readiness {
        let failures = self.links.failures();
        let all = (0_u32..).take(self.links.replicas()).map(ReplicaId);
        let missing = all.filter(|id| !self.connected.contains(id));
        let why = |id| failures.get(&id).cloned().unwrap_or_else(|| LinkError::Pending.into());
        Readiness {
            answered: self.connected.iter().copied().collect(),
            missing: missing.map(|id| (id, why(id))).collect(),
            quorum: quorum(self.links.replicas()),
        }
    }
}

/// Ends when the cluster file has another id. Only that file is believed: nothing authenticates a
/// peer of another cluster. One that is missing, malformed or hangs changes nothing.
async fn replacement((id, path): (Digest, PathBuf)) {
    loop {
        tokio::time::sleep(REREAD_PAUSE).await;
        let own = path.clone();
        if let Ok(Ok(file)) = spawn_blocking(move || ClusterFile::load(&own)).await
            && file.id != id
        {
            return error!(
                "{} is now that of another cluster, so all calls fail, and unsent changes are \
                 given up. Unmount and mount again, or restart this program",
                path.display()
            );
        }
    }
}

impl Drop for Driver {
    /// If the task has panicked, calls fail from now on. Otherwise they would wait for ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.connection.drive(|host, now| host.handle(now, ClientInput::Leave), drop);
        }
    }
}
