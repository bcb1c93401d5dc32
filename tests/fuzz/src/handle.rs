//! A real replica among replicas and clients that may send anything.
//!
//! The others have only their own keys. One replica is entirely faulty and sends any message. The
//! rest may equivocate, but only with existing views, sequence numbers and states. So usually more
//! than f replicas are faulty. Even then the replica must not panic, contradict itself, or send
//! what its disk does not contain (`node`).

mod chronicle;
mod node;
mod speech;

use bftfs_host::HostedService;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Message, NewView, Status, ViewChange, Vote};
use bftfs_proto::replica::Setup;
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Seq, View};
use bftfs_state_memory::Memory;

use crate::cast::{K, claim, client, client_signer, cluster, deliver, id, replica, replica_signer};
use crate::pick::Pick;
use chronicle::{APPENDS_CHRONICLE, Appends, Chronicle, FILES_CHRONICLE, files};
use node::Node;

/// Longer than the minimum time between two view changes that replicas accept.
const PAUSE_NANOS: u64 = 60_000_000;
/// Maximum number of steps of one run.
const STEPS_MAX: usize = 400;

/// The participants of a run.
struct Cast<'a, S> {
    node: Node<S>,
    chronicle: &'a Chronicle,
    n: u32,
    me: u32,
    faulty: u32,
    /// The latest view changes that the other replicas signed.
    changes: Vec<ViewChange>,
    /// The disk is synced after every input.
    eager: bool,
}

/// Delivers inputs of every kind in any order.
pub fn run(data: &[u8]) {
    let mut pick = Pick::new(data);
    let n = [4, 4, 4, 5, 7, 1][pick.index(6)];
    let me = u32::try_from(pick.below(u64::from(n))).unwrap_or(0);
    if pick.flip() {
        play(Appends, &APPENDS_CHRONICLE, (n, me), &mut pick);
    } else {
        play(files(), &FILES_CHRONICLE, (n, me), &mut pick);
    }
}

fn play<S: HostedService + Clone>(
    service: S,
    chronicle: &Chronicle,
    (n, me): (u32, u32),
    pick: &mut Pick<'_>,
) {
    let setup = Setup {
        cluster: cluster(n).clone(),
        me: ReplicaId(me),
        signer: replica_signer(me).clone(),
        source: Memory::new(),
    };
    let node = Node::new(setup, service);
    let faulty = (me + 1 + u32::from(pick.byte()) % (n - 1).max(1)) % n;
    let mut stage = Cast { node, chronicle, n, me, faulty, changes: Vec::new(), eager: true };
    for _ in 0..STEPS_MAX {
        if pick.is_empty() {
            break;
        }
        stage.step(pick);
        if stage.eager {
            stage.node.sync();
        }
    }
    stage.node.end();
}

impl<S: HostedService + Clone> Cast<'_, S> {
    fn step(&mut self, pick: &mut Pick<'_>) {
        match pick.byte() % 41 {
            0..=11 => self.any_message(pick),
            12..=17 => self.order_batches(pick),
            18..=19 => self.sign_checkpoints(pick),
            20..=21 => self.answer_fetches(pick),
            22..=23 => self.start_view_changes(pick),
            24..=25 => self.start_view(pick),
            26 => self.suspect_primary(pick),
            27..=29 => self.node.tick(),
            30 => self.node.mono += pick.below(1 << 35),
            31 => self.node.wall = self.node.wall.wrapping_add(pick.number(1 << 33)),
            32..=33 => self.node.store(),
            34 => self.node.sync(),
            35 => self.eager = pick.flip(),
            36 => self.node.crash(pick.index(8)),
            37 => {
                let id = u32::from(pick.byte() % 5);
                self.node.input(Input::Client(ClientId(id), client_signer(id).public()));
            }
            38 => self.node.damage(pick),
            _ => self.send_next_requests(pick),
        }
    }

    /// The other replicas.
    fn others(&self) -> impl Iterator<Item = u32> + use<S> {
        let me = self.me;
        (0..self.n).filter(move |id| *id != me)
    }

    fn other(&self, pick: &mut Pick<'_>) -> u32 {
        let others: Vec<u32> = self.others().collect();
        pick.one(&others).copied().unwrap_or(self.me)
    }

    fn view(&self) -> View {
        View(self.node.status().view)
    }

    /// Delivers a message with its sender's MAC, unless it is malformed.
    fn receive(&mut self, from: Principal, message: &Message) {
        if let Ok(verified) = deliver(from, self.node.me(), message) {
            self.node.input(Input::Message(from, verified));
        }
    }

    fn receive_from_replica(&mut self, from: u32, message: &Message) {
        self.receive(replica(from), message);
    }

    /// A message of any participant or stranger.
    fn any_message(&mut self, pick: &mut Pick<'_>) {
        if pick.rarely(4) {
            let from = u32::from(pick.byte() % 4);
            let message = self.client_message(pick, from);
            self.receive(client(from), &message);
        } else {
            let from = if pick.rarely(32) { self.n } else { self.other(pick) };
            let message = self.replica_message(pick, from);
            self.receive_from_replica(from, &message);
        }
    }

    /// Clients send the requests of the next batches.
    fn send_next_requests(&mut self, pick: &mut Pick<'_>) {
        let seq = Seq(self.node.status().last_executed + 1 + pick.below(3));
        self.bodies(seq);
    }

    fn bodies(&mut self, seq: Seq) {
        for digest in self.chronicle.batch(seq).requests {
            if let Some(request) = self.chronicle.requests.get(&digest).cloned() {
                self.receive(Principal::Client(request.client), &Message::Request(request));
            }
        }
    }

    /// Some batches pass all phases, with the votes of all or most replicas.
    fn order_batches(&mut self, pick: &mut Pick<'_>) {
        for _ in 0..1 + pick.below(K) {
            let (view, seq) = (self.view(), Seq(self.node.status().last_executed + 1));
            let silent = if pick.rarely(8) { self.other(pick) } else { self.n };
            if !pick.rarely(16) {
                self.bodies(seq);
            }
            let batch = self.batch(pick, seq);
            let vote = Vote { view, seq, digest: batch.digest(&id()) };
            let primary = cluster(self.n).primary(view).0;
            let said = bftfs_proto::message::PrePrepare { view, seq, batch, fast: false };
            if primary != self.me {
                self.receive_from_replica(primary, &Message::PrePrepare(said));
            }
            for message in [Message::Prepare(vec![vote]), Message::Commit(vec![vote])] {
                for from in self.others().filter(|from| *from != silent) {
                    self.receive_from_replica(from, &message);
                }
            }
        }
    }

    /// The others sign a checkpoint: this replica's own if it has one.
    fn sign_checkpoints(&mut self, pick: &mut Pick<'_>) {
        let Some(root) = self.root(pick) else { return };
        for from in self.others() {
            let said = claim(from, root.seq, root.digest(&id()));
            self.receive_from_replica(from, &Message::Checkpoint(said));
        }
    }

    /// The answer to a request for data, most often the correct one.
    fn answer_fetches(&mut self, pick: &mut Pick<'_>) {
        for what in std::mem::take(&mut self.node.asked) {
            let from = self.other(pick);
            if let Some(data) = self.data_for(pick, &what) {
                self.receive_from_replica(from, &Message::Data(data));
            }
        }
    }

    /// Most other replicas start a view change and report their votes.
    fn start_view_changes(&mut self, pick: &mut Pick<'_>) {
        let view = View(self.view().0 + pick.below(3));
        self.node.mono += PAUSE_NANOS;
        for from in self.others() {
            if !pick.rarely(6) {
                let change = self.change(pick, from, view);
                self.receive_from_replica(from, &Message::ViewChange(change));
            }
        }
    }

    /// The primary starts a view, from the signed view changes and this replica's own.
    fn start_view(&mut self, pick: &mut Pick<'_>) {
        let view = self.changes.last().map_or_else(|| self.view(), |change| change.view);
        self.node.mono += PAUSE_NANOS;
        let new_view: NewView = self.new_view(pick, view);
        let primary = cluster(self.n).primary(view).0;
        let from = if pick.rarely(4) { self.other(pick) } else { primary };
        self.receive_from_replica(from, &Message::NewView(new_view));
    }

    /// All other replicas suspect the primary.
    fn suspect_primary(&mut self, pick: &mut Pick<'_>) {
        let status = self.node.status();
        let (stable, executed) = (Seq(status.last_stable), Seq(status.last_executed));
        let (view, active, suspects) = (self.view(), !pick.rarely(4), !pick.rarely(4));
        let (recovery_bounds, slots) = (None, Vec::new());
        let said = Message::Status(Status {
            view,
            active,
            suspects,
            recovery_bounds,
            stable,
            executed,
            slots,
        });
        self.others().for_each(|from| self.receive_from_replica(from, &said));
    }
}
