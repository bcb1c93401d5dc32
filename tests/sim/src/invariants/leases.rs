//! I30 and I31: a replica keeps the promises that a client may still count on.
//!
//! The books are kept from the messages alone. A promise counts from when it is sent. It ends with
//! its lease, or when the replica has *heard* that the client has dropped it: whatever else the
//! replica has sent may be late.
//!
//! I31 does not judge repeated answers that name no batch, nor the order within a batch. Nor can
//! it tell whose change it is in a batch with a request of the promise's own session. The promise
//! stands after such a batch as it did before.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::message::{Answer, Lease, Reply, Tag};
use bftfs_proto::types::{Mono, Object, ReplicaId, Seq, SessionId};

use super::lineage::Ran;
use super::{RunHistory, Violation};

/// What one session may count on from the present run of one replica.
#[derive(Debug, Default)]
struct Holder {
    lease: Lease,
    /// When that ends, in nanoseconds of virtual time.
    until: u64,
    /// When each question for a lease arrived first.
    arrivals: BTreeMap<Mono, u64>,
    /// When the client last asked as one that has no lease. It counts on no earlier one.
    given_up: Mono,
    /// The last batch that the replica had executed when a fast read arrived.
    reads: BTreeMap<u64, Seq>,
    /// The number of the last promise for each object, and the batch after which it was made.
    promised: BTreeMap<Object, (u64, Seq)>,
    /// Recalls that were not answered.
    recalls: BTreeMap<u64, Vec<Object>>,
    /// The last answered recall of each object, and with `None` of all.
    dropped: BTreeMap<Option<Object>, u64>,
    /// The batches up to here have broken no promise.
    judged_to: Option<Seq>,
}

impl Holder {
    fn stands(&self, object: Object, number: u64) -> bool {
        [None, Some(object)].iter().all(|of| self.dropped.get(of).is_none_or(|n| *n <= number))
    }

    fn is_counted_on(&self, now: u64) -> bool {
        let mut promised = self.promised.iter();
        now < self.until && promised.any(|(object, (number, _))| self.stands(*object, *number))
    }

    fn end(&mut self) {
        (self.lease, self.until, self.judged_to) = (Lease::default(), 0, None);
        self.promised.clear();
    }

    /// An object that this batch changed after a promise that stands.
    fn broken_by(&self, batch: &Ran) -> Option<Object> {
        batch.changed.iter().copied().find(|object| {
            let promise = self.promised.get(object);
            promise
                .is_some_and(|&(number, after)| after < batch.seq && self.stands(*object, number))
        })
    }
}

/// The leases of all correct replicas.
#[derive(Debug)]
pub(super) struct Leases {
    nanos: u64,
    holders: BTreeMap<ReplicaId, BTreeMap<SessionId, Holder>>,
    /// Until when a replica's earlier run, or the machine before it, has promises.
    inherited: BTreeMap<ReplicaId, u64>,
    /// Sessions whose clients have dropped everything, and asked to close them.
    closed: BTreeSet<SessionId>,
}

impl Leases {
    pub(super) fn new(nanos: u64) -> Self {
        let (holders, inherited) = (BTreeMap::new(), BTreeMap::new());
        Self { nanos, holders, inherited, closed: BTreeSet::new() }
    }

    pub(super) fn close(&mut self, session: SessionId) {
        self.closed.insert(session);
        self.holders.values_mut().for_each(|holders| drop(holders.remove(&session)));
    }

    /// A session of a correct client that has asked this replica for a lease.
    fn holder(&mut self, id: ReplicaId, session: SessionId) -> Option<&mut Holder> {
        self.holders.get_mut(&id)?.get_mut(&session)
    }

    fn note_promise(&mut self, id: ReplicaId, reply: &Reply, basis: Option<Seq>) -> Option<()> {
        let holder = self.holder(id, reply.tag.session()?)?;
        let (objects, after) = match (reply.tag, &reply.answer) {
            (Tag::Read(_, number), Some(Answer::Read(_, _, objects))) => {
                (objects, *holder.reads.get(&number)?)
            }
            _ => (&reply.promise.known, basis?),
        };
        if reply.promise.lease != 0 && reply.promise.lease == holder.lease.number {
            holder.promised.extend(objects.iter().map(|of| (*of, (reply.promise.number, after))));
            // Not from `after`: for a read that came twice, it can exceed that of later promises.
            holder.judged_to.get_or_insert(Seq(0));
        }
        Some(())
    }
}

impl RunHistory {
    /// A replica starts. It must wait for the promises of its last run, and of the `former`
    /// machines whose place it takes.
    pub(crate) fn starts(&mut self, id: ReplicaId, former: &[ReplicaId], now: u64) {
        self.answered.start(id);
        let Leases { holders, inherited, .. } = &mut self.leases;
        let earlier = former.iter().chain([&id]).filter_map(|id| holders.get(id));
        let counted = earlier.flat_map(BTreeMap::values).filter(|of| of.is_counted_on(now));
        let until = inherited.entry(id).or_default();
        *until = counted.map(|holder| holder.until).fold(*until, u64::max);
        holders.remove(&id);
    }

    /// A correct client asks a replica for a lease.
    pub(crate) fn wants_lease(&mut self, id: ReplicaId, of: SessionId, wanted: Lease, now: u64) {
        if self.leases.closed.contains(&of) {
            return;
        }
        let holder = self.leases.holders.entry(id).or_default().entry(of).or_default();
        holder.arrivals.entry(wanted.asked).or_insert(now);
        if wanted.number == 0 {
            holder.given_up = holder.given_up.max(wanted.asked);
            if holder.lease.asked < wanted.asked {
                holder.end();
            }
        }
    }

    /// A fast read arrives at a replica that has executed the batches up to `reached`.
    pub(crate) fn reads(&mut self, id: ReplicaId, of: SessionId, number: u64, reached: Seq) {
        if let Some(holder) = self.leases.holder(id, of) {
            let last = holder.reads.entry(number).or_default();
            *last = reached.max(*last);
        }
    }

    /// A replica sends a recall.
    pub(crate) fn recalls(&mut self, id: ReplicaId, of: SessionId, number: u64, what: &[Object]) {
        if let Some(holder) = self.leases.holder(id, of) {
            holder.recalls.entry(number).or_insert_with(|| what.to_vec());
        }
    }

    /// A replica hears that a client has dropped what was recalled up to this number.
    pub(crate) fn dropped(&mut self, id: ReplicaId, of: SessionId, number: u64) {
        let Some(holder) = self.leases.holder(id, of) else { return };
        for (number, objects) in holder.recalls.extract_if(..=number, |_, _| true) {
            let all = objects.is_empty().then_some(None);
            for object in objects.into_iter().map(Some).chain(all) {
                let last = holder.dropped.entry(object).or_default();
                *last = number.max(*last);
            }
        }
    }

    /// I30: a replica grants a session no other lease while it may count on the last one.
    pub(crate) fn grants(
        &mut self,
        id: ReplicaId,
        of: SessionId,
        lease: Lease,
        now: u64,
    ) -> Result<(), Violation> {
        let nanos = self.leases.nanos;
        let holder = self.leases.holder(id, of).filter(|holder| lease.asked >= holder.given_up);
        let Some(holder) = holder else { return Ok(()) };
        if lease.number != holder.lease.number {
            if holder.is_counted_on(now) {
                return Err(format!("I30: {id:?} has forgotten the lease of {of:?}"));
            }
            holder.end();
        }
        let arrived = holder.arrivals.get(&lease.asked);
        (holder.lease, holder.until) = (lease, arrived.map_or(0, |at| at + nanos));
        Ok(())
    }

    /// I30: a replica that answers anybody `knows` every lease that a client may count on.
    pub(crate) fn keeps_leases(
        &self,
        id: ReplicaId,
        now: u64,
        knows: impl Fn(SessionId) -> bool,
    ) -> Result<(), Violation> {
        if self.leases.inherited.get(&id).is_some_and(|until| now < *until) {
            return Err(format!("I30: {id:?} answers while leases from before its start last"));
        }
        let mut holders = self.leases.holders.get(&id).into_iter().flatten();
        match holders.find(|(of, holder)| !knows(**of) && holder.is_counted_on(now)) {
            Some((of, _)) => Err(format!("I30: {id:?} has ended the lease of {of:?}, and answers")),
            None => Ok(()),
        }
    }

    /// I31: no reply follows from another session's change of an object for which its replica's
    /// promise stands.
    pub(crate) fn keeps_promises(
        &mut self,
        id: ReplicaId,
        reply: &Reply,
        now: u64,
    ) -> Result<(), Violation> {
        let requests = |batch: &Ran| self.batches.get(&batch.digest).map_or(&[][..], Vec::as_slice);
        let last = self.lineage.get(&reply.basis.history);
        // An ordered answer does not follow from the later requests of its batch.
        let is_part =
            !matches!(reply.tag, Tag::Read(..)) && last.map(|of| requests(of).len()) != Some(1);
        let holders = self.leases.holders.get_mut(&id).into_iter().flatten();
        for (session, holder) in holders.filter(|(_, holder)| now < holder.until) {
            let Some(judged_to) = holder.judged_to else { continue };
            let batches = self.lineage.back_from(&reply.basis.history).skip(usize::from(is_part));
            let batches: Vec<&Ran> = batches.take_while(|batch| batch.seq > judged_to).collect();
            for batch in batches.into_iter().rev() {
                let is_own = |request| self.issued.get(request) == Some(&Some(*session));
                let is_foreign = !requests(batch).iter().any(is_own);
                if let Some(object) = holder.broken_by(batch).filter(|_| is_foreign) {
                    let broken = format!("{:?} changed {object:?} of {session:?}", batch.seq);
                    return Err(format!("I31: {id:?} answers after {broken}, which it promised"));
                }
                holder.judged_to = Some(batch.seq);
            }
        }
        self.leases.note_promise(id, reply, last.map(|batch| batch.seq));
        Ok(())
    }
}
