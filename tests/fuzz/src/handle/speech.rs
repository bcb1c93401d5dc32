//! Messages of the other participants: of every kind, and plausible in most cases.

use bftfs_host::HostedService;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signature;
use bftfs_proto::codec;
use bftfs_proto::message::{
    Batch, Body, Checkpoint, Complaint, Data, Decided, Fetch, Message, NewView, OfferedRequest,
    PrePrepare, Read, Request, SlotStatus, StateRoot, Status, Tag, ViewChange, Vote,
};
use bftfs_proto::replica::choose;
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, SlotIndex, View, Wall};

use super::Cast;
use super::chronicle::SEQS;
use crate::cast::{EPOCH, K, L, claim, client_signer, cluster, id, replica_signer};
use crate::pick::Pick;

const SLOT_STATUS: [SlotStatus; 4] =
    [SlotStatus::Empty, SlotStatus::Accepted, SlotStatus::Prepared, SlotStatus::Committed];
/// Maximum number of view changes that are kept for a new view.
const CHANGES_MAX: usize = 32;

impl<S: HostedService + Clone> Cast<'_, S> {
    /// A view near the present one; for the faulty replica any view.
    fn some_view(&self, pick: &mut Pick<'_>, faulty: bool) -> View {
        let now = self.view().0;
        match pick.byte() % 8 {
            0..=4 => View(now),
            5 => View(now + 1 + pick.below(2)),
            6 => View(now.saturating_sub(1)),
            _ if faulty => View(pick.number(8)),
            _ => View(pick.below(now + 3)),
        }
    }

    /// A sequence number near the watermarks; for the faulty replica any number.
    fn some_seq(&self, pick: &mut Pick<'_>, faulty: bool) -> Seq {
        let status = self.node.status();
        match pick.byte() % 8 {
            0..=3 => Seq(status.last_executed + 1 + pick.below(2)),
            4..=6 => Seq(status.last_stable + pick.below(L + 2)),
            _ if faulty => Seq(pick.number(2 * SEQS)),
            _ => Seq(pick.below(2 * SEQS)),
        }
    }

    /// The batch that the replica knows for a number, the one that correct replicas would order
    /// there, or another one.
    pub(super) fn batch(&self, pick: &mut Pick<'_>, seq: Seq) -> Batch {
        let known = self.node.batches.get(&seq).cloned();
        let usual = known.unwrap_or_else(|| self.chronicle.batch(seq));
        match pick.byte() % 16 {
            0..=12 => usual,
            13 => Batch::null(),
            14 => self.chronicle.batch(Seq(pick.below(SEQS + 1))),
            _ => self.odd_batch(pick, usual),
        }
    }

    fn odd_batch(&self, pick: &mut Pick<'_>, mut batch: Batch) -> Batch {
        match pick.byte() % 4 {
            0 => batch.time = Wall(EPOCH.wrapping_add(pick.number(1 << 33))),
            1 => batch.requests.extend(batch.requests.clone()),
            2 => batch.requests.push(self.request(pick, 1).digest(&id())),
            _ => batch.requests = vec![Digest::of(&[pick.byte()]); pick.index(300)],
        }
        batch
    }

    fn digest(&self, pick: &mut Pick<'_>, seq: Seq) -> Digest {
        match pick.byte() % 16 {
            0..=12 => self.batch(pick, seq).digest(&id()),
            13 => self.request(pick, 1).digest(&id()),
            14 => {
                let at = pick.index(self.chronicle.blocks.len());
                self.chronicle.blocks.keys().nth(at).copied().unwrap_or(Digest::ZERO)
            }
            _ => Digest::ZERO,
        }
    }

    fn vote(&self, pick: &mut Pick<'_>, faulty: bool) -> Vote {
        let (view, seq) = (self.some_view(pick, faulty), self.some_seq(pick, faulty));
        Vote { view, seq, digest: self.digest(pick, seq) }
    }

    /// A request of the history, or a new one of `client`.
    fn request(&self, pick: &mut Pick<'_>, client: u32) -> Request {
        let at = pick.index(self.chronicle.requests.len());
        let usual = self.chronicle.requests.values().nth(at);
        if let Some(request) = usual.filter(|_| !pick.rarely(4)) {
            return request.clone();
        }
        let (session, slot) = (SessionId(pick.below(4)), SlotIndex(u16::from(pick.byte() % 3)));
        let body = match pick.byte() % 4 {
            0 => Body::Open(pick.below(8), pick.below(40)),
            1 => Body::Close(session, slot, pick.number(4)),
            _ => Body::Operation(session, slot, pick.number(4), pick.bytes(40).into()),
        };
        let replier = ReplicaId(u32::from(pick.byte() % 6));
        let request = Request::new(ClientId(client), body, replier);
        if pick.rarely(8) { request } else { request.sign(&id(), client_signer(client)) }
    }

    /// Offers of some requests, now and then with a false size or client.
    fn offers(&self, pick: &mut Pick<'_>) -> Message {
        let count = 1 + pick.below(4);
        let offer = |_| {
            let request = self.request(pick, 1);
            let client = if pick.rarely(8) { ClientId(pick.byte().into()) } else { request.client };
            let bytes = if pick.flip() { u32::MAX } else { pick.byte().into() };
            OfferedRequest { client, digest: request.digest(&id()), bytes }
        };
        Message::Offers((0..count).map(offer).collect())
    }

    /// A message of a client.
    pub(super) fn client_message(&self, pick: &mut Pick<'_>, from: u32) -> Message {
        let (session, number) = (SessionId(pick.below(4)), pick.number(4));
        match pick.byte() % 8 {
            0..=4 => Message::Request(self.request(pick, from)),
            5..=6 => {
                let replier = ReplicaId(u32::from(pick.byte() % 6));
                let operation = pick.bytes(16).into();
                Message::Read(Read { session, number, operation, replier })
            }
            _ => {
                let tag = match pick.byte() % 3 {
                    0 => Tag::Open(number),
                    1 => Tag::Ordered(session, SlotIndex(0), number),
                    _ => Tag::Read(session, number),
                };
                let digest = self.request(pick, from).digest(&id());
                match pick.byte() % 4 {
                    0 => Message::Ask(tag),
                    1 => Message::Offer(tag, digest),
                    2 => self.offers(pick),
                    _ => {
                        let missing = vec![ReplicaId(u32::from(pick.byte() % 6))];
                        Message::Complaint(Complaint { tag, waited_nanos: pick.number(4), missing })
                    }
                }
            }
        }
    }

    /// A message of a replica.
    pub(super) fn replica_message(&mut self, pick: &mut Pick<'_>, from: u32) -> Message {
        let faulty = from == self.faulty;
        match pick.byte() % 16 {
            0..=1 => {
                let (view, seq) = (self.some_view(pick, faulty), self.some_seq(pick, faulty));
                Message::PrePrepare(PrePrepare {
                    view,
                    seq,
                    batch: self.batch(pick, seq),
                    fast: pick.flip(),
                })
            }
            2..=3 => {
                Message::Prepare((0..1 + pick.below(2)).map(|_| self.vote(pick, faulty)).collect())
            }
            4..=5 => {
                Message::Commit((0..1 + pick.below(2)).map(|_| self.vote(pick, faulty)).collect())
            }
            6 => Message::Checkpoint(self.some_claim(pick, from)),
            7 => {
                let view = self.some_view(pick, faulty);
                Message::ViewChange(self.change(pick, from, view))
            }
            8 => {
                let view = self.some_view(pick, faulty);
                Message::NewView(self.new_view(pick, view))
            }
            9 => self.some_status(pick, faulty),
            10 => {
                let decided = |_| {
                    let seq = self.some_seq(pick, faulty);
                    (seq, self.digest(pick, seq))
                };
                Message::Decided(Decided { batches: (0..3).map(decided).collect() })
            }
            11 => {
                let count = if pick.rarely(16) { 256 } else { pick.below(4) };
                Message::Fetch((0..count).map(|_| self.some_fetch(pick)).collect())
            }
            12..=14 => {
                let what = self.some_fetch(pick);
                let data = self.data_for(pick, &what);
                Message::Data(data.unwrap_or(Data::Batch(Batch::null())))
            }
            _ if pick.flip() => self.offers(pick),
            _ => codec::decode(&pick.bytes(64)).unwrap_or(Message::Fetch(Vec::new())),
        }
    }

    fn some_status(&self, pick: &mut Pick<'_>, faulty: bool) -> Message {
        let (view, active, suspects) = (self.some_view(pick, faulty), pick.flip(), pick.flip());
        let (stable, executed) = (self.some_seq(pick, faulty), self.some_seq(pick, faulty));
        let count = if pick.rarely(16) { 256 } else { pick.below(L) };
        let slots = (0..count).map(|_| SLOT_STATUS[pick.index(4)]).collect();
        let recovery_bounds =
            pick.flip().then(|| (self.some_seq(pick, faulty), self.some_view(pick, faulty)));
        Message::Status(Status { view, active, suspects, recovery_bounds, stable, executed, slots })
    }

    fn some_fetch(&self, pick: &mut Pick<'_>) -> Fetch {
        if let Some(asked) = pick.one(&self.node.asked).copied().filter(|_| pick.flip()) {
            return asked;
        }
        let seq = self.some_seq(pick, true);
        match pick.byte() % 4 {
            0 => Fetch::Request(self.request(pick, 1).digest(&id())),
            1 => Fetch::Batch(self.digest(pick, seq)),
            2 => Fetch::Stable(seq),
            _ => Fetch::Block(self.digest(pick, seq)),
        }
    }

    /// A checkpoint of correct replicas: this replica's own, or one of the history.
    pub(super) fn root(&self, pick: &mut Pick<'_>) -> Option<StateRoot> {
        let seq = Seq(K * (self.node.status().last_stable / K + 1 + pick.below(2)));
        self.root_at(seq)
    }

    fn root_at(&self, seq: Seq) -> Option<StateRoot> {
        self.node.roots.get(&seq).or_else(|| self.chronicle.roots.get(&seq)).copied()
    }

    fn some_claim(&self, pick: &mut Pick<'_>, by: u32) -> Checkpoint {
        let (faulty, root) = (by == self.faulty, self.root(pick));
        let seq = if pick.rarely(4) { self.some_seq(pick, faulty) } else { Seq(K) };
        let mut claimed = match root.filter(|_| !(faulty && pick.flip())) {
            Some(root) => claim(by, root.seq, root.digest(&id())),
            None if faulty => claim(by, seq, self.digest(pick, seq)),
            None => claim(by, Seq(K), Digest::ZERO),
        };
        if pick.rarely(16) {
            claimed.replica = ReplicaId(self.n);
        }
        claimed
    }

    /// The checkpoint messages of a quorum for a state, or nearly so.
    fn certificate(&self, pick: &mut Pick<'_>, root: &StateRoot) -> Vec<Checkpoint> {
        let (quorum, state) = (cluster(self.n).quorum(), root.digest(&id()));
        let first = u32::from(pick.byte());
        let by = (0..u32::try_from(quorum).unwrap_or(0)).map(|at| (first + at) % self.n);
        let mut claims: Vec<_> = by.map(|by| claim(by, root.seq, state)).collect();
        match pick.byte() % 32 {
            0 => claims.truncate(quorum - 1),
            1 => claims.extend(claims.clone()),
            2 => claims[0].seq.0 ^= K,
            3 => claims[0].signature = Signature::NONE,
            _ => {}
        }
        claims
    }

    /// The correct answer to a request for data.
    pub(super) fn data_for(&self, pick: &mut Pick<'_>, what: &Fetch) -> Option<Data> {
        let bad = pick.rarely(16);
        match what {
            Fetch::Request(digest) => {
                let request = self.chronicle.requests.get(digest).cloned();
                Some(Data::Request(request.unwrap_or_else(|| self.request(pick, 1))))
            }
            Fetch::Batch(digest) => {
                let all = self.node.batches.values().chain(&self.chronicle.batches);
                all.into_iter().find(|b| b.digest(&id()) == *digest).cloned().map(Data::Batch)
            }
            Fetch::Stable(seq) => {
                let seqs = (0..4).map(|more| Seq(seq.0.saturating_add(K * more) / K * K));
                let root =
                    seqs.filter_map(|seq| self.root_at(seq)).find(|root| root.seq >= *seq)?;
                let mut certificate = self.certificate(pick, &root);
                if bad {
                    certificate.pop();
                }
                Some(Data::Stable(certificate, root))
            }
            Fetch::Block(digest) => {
                let mut bytes = self.chronicle.blocks.get(digest)?.to_vec();
                if bad {
                    bytes[0] ^= 1;
                }
                Some(Data::Block(*digest, bytes.into()))
            }
        }
    }

    /// The view change of `by` to `view`, with some of the votes that it may have sent.
    pub(super) fn change(&mut self, pick: &mut Pick<'_>, by: u32, view: View) -> ViewChange {
        let stable = match pick.byte() % 4 {
            0 => self.root(pick),
            _ => self.root_at(Seq(self.node.status().last_stable)),
        };
        let certificate = stable.map(|root| self.certificate(pick, &root)).unwrap_or_default();
        let stable = stable.map_or(Seq(0), |root| root.seq);
        let (mut prepared, mut accepted, mut chosen) = (Vec::new(), Vec::new(), Vec::new());
        for above in 1..=pick.below(L) {
            let seq = Seq(stable.0 + above);
            let earlier = View(view.0.saturating_sub(1 + pick.below(2)));
            let vote = Vote { view: earlier, seq, digest: self.digest(pick, seq) };
            let what = pick.byte();
            prepared.extend((what & 1 != 0).then_some(vote));
            accepted.extend((what & 6 != 0).then_some(vote));
            if what & 24 == 24 {
                chosen.push(Vote { digest: self.digest(pick, seq), ..vote });
            }
        }
        if by == self.faulty && pick.rarely(4) {
            let vote = self.vote(pick, true);
            prepared.insert(pick.index(prepared.len() + 1), vote);
            accepted.push(vote);
        }
        let (replica, signature) = (ReplicaId(by), Signature::NONE);
        let signer = replica_signer(if pick.rarely(32) { self.faulty } else { by });
        let change = ViewChange {
            replica,
            view,
            stable,
            certificate,
            prepared,
            accepted,
            chosen,
            signature,
        };
        let change = change.sign(&id(), signer);
        self.changes.retain(|known| known.replica != change.replica || known.view != view);
        self.changes.push(change.clone());
        if self.changes.len() > CHANGES_MAX {
            self.changes.remove(0);
        }
        change
    }

    /// The new-view that the primary of `view` computes from the view changes. Missing ones are
    /// invented.
    pub(super) fn new_view(&mut self, pick: &mut Pick<'_>, view: View) -> NewView {
        let own = self.node.change.clone().filter(|change| change.view == view);
        // No correct replica starts a view change to a distant view.
        let near = view.0 <= self.view().0.saturating_add(8);
        if near && (own.is_none() || pick.flip()) {
            let missing: Vec<u32> = self.others().collect();
            for by in missing {
                let known = self.changes.iter().any(|c| (c.replica.0, c.view) == (by, view));
                if !known {
                    self.change(pick, by, view);
                }
            }
        }
        let of_view = self.changes.iter().filter(|change| change.view == view);
        let mut changes: Vec<ViewChange> = of_view.chain(&own).cloned().collect();
        changes.sort_by_key(|change| change.replica);
        if pick.rarely(4) && !changes.is_empty() {
            changes.remove(pick.index(changes.len()));
        }
        let choice = choose(cluster(self.n), &changes);
        let (mut stable, mut chosen) =
            choice.map_or((Seq(0), Vec::new()), |choice| (choice.stable, choice.chosen));
        match pick.byte() % 16 {
            0 => chosen.push(self.digest(pick, stable)),
            1 => chosen.truncate(1),
            2 => stable.0 ^= K,
            3 => changes.extend(changes.clone()),
            _ => {}
        }
        let primary = cluster(self.n).primary(view).0;
        // The faulty replica cannot sign for this one.
        let signer = if primary == self.me { self.faulty } else { primary };
        NewView { view, changes, stable, chosen, signature: Signature::NONE }
            .sign(&id(), replica_signer(signer))
    }
}
