//! The client's cache: answers to fast reads that are still true (`docs/protocol.md`, caches).
//!
//! An answer is used while a quorum of the replicas that gave it promise to recall it. Each replica
//! numbers its leases, promises and recalls on one scale. So whether a promise stands is a
//! comparison, and recalls need not look for the answers that they concern.

mod sets;
mod view;
mod watch;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::caching::{Caching, Known, KnownResult, Scope};
use crate::engine::To;
use crate::message::{Lease, Message, Promise, Tag};
use crate::replica::Fault;
use crate::types::{Mono, Object, Principal, ReplicaId, SessionId};

use super::calls::Call;
use super::session::Leaving;
use super::{Client, ClientOutput};

use self::sets::Sets;

pub use watch::ChangeWatch;

/// Leases are extended when this fraction of their time has passed.
const RENEWAL_PART: u64 = 4;
/// The part of a lease in percent that the client uses: clocks may differ in speed by one percent.
const USED_PERCENT: u64 = 98;
/// Recalled objects that are remembered for each replica: so many, or one for so many bytes of the
/// cache. With more, all earlier promises end.
const RECALLS: usize = 4096;
const RECALL_BYTES: usize = 4096;
/// Answered reads for which late replies may bring further promises.
const LATE_MAX: usize = 64;
/// The memory that an answer takes beside its bytes, as measured with four replicas: its places in
/// the map and the queue, its promises, and the headers of six allocations.
const ANSWER_BYTES: usize = 800;

/// The numbers of a lease and of a promise under it.
pub(super) type Numbers = (u64, u64);

/// The numbers of a promise that came with an answer. With an ordered one, a replica may have
/// promised nothing: then it names no objects.
pub(super) fn numbers(tag: Tag, promise: &Promise) -> Numbers {
    let none = matches!(tag, Tag::Ordered(..)) && promise.known.is_empty();
    if none { (0, 0) } else { (promise.lease, promise.number) }
}

/// The numbers of the last recalls of one object.
#[derive(Clone, Copy, Debug, Default)]
struct Recalled {
    any: u64,
    /// Without those that came with the replies to this session's own changes.
    foreign: u64,
}

/// The promises of one replica.
#[derive(Debug, Default)]
struct Sponsor {
    lease: u64,
    until: Mono,
    /// When the last lease was asked for. Answers to earlier questions are outdated.
    asked: Mono,
    /// How long its last answer about a lease took, in nanoseconds.
    round_trip: u64,
    /// Until when it is not asked for a new lease again: each question ends the lease before.
    asking_until: Mono,
    /// The last recall of each object.
    recalls: BTreeMap<Object, Recalled>,
    /// The last recall that may concern any object.
    recalled_all: u64,
}

impl Sponsor {
    /// Whether a promise for these objects is valid.
    fn stands(&self, (lease, number): Numbers, objects: &[Object], now: Mono) -> bool {
        now < self.until
            && lease == self.lease
            && number >= self.recalled_all
            && objects.iter().all(|it| self.recalls.get(it).is_none_or(|last| last.any <= number))
    }

    fn recall(&mut self, number: u64, objects: &[Object], is_foreign: bool, cache_bytes: usize) {
        if objects.is_empty() {
            self.recalled_all = self.recalled_all.max(number);
        }
        for object in objects {
            let last = self.recalls.entry(*object).or_default();
            last.any = last.any.max(number);
            if is_foreign {
                last.foreign = last.foreign.max(number);
            }
        }
        if self.recalls.len() > RECALLS.max(cache_bytes / RECALL_BYTES) {
            let last = self.recalls.values().map(|last| last.any).max().unwrap_or(0);
            self.recalled_all = self.recalled_all.max(last);
            self.recalls.clear();
        }
    }

    /// Ends all promises. The next lease is a new one.
    fn end(&mut self, now: Mono) {
        (self.lease, self.until, self.asked) = (0, Mono(0), now);
    }

    /// The lease to ask for. One that has just run out may have an extension under way.
    fn wanted(&mut self, now: Mono) -> Lease {
        if self.lease == 0 || self.until.after(self.round_trip) <= now {
            self.end(now);
            self.asking_until = now.after(self.round_trip + self.round_trip / 4);
        }
        Lease { number: self.lease, asked: now }
    }

    /// A replica has extended the lease for `nanos`.
    fn renewed(&mut self, lease: Lease, from: Mono, nanos: u64) {
        if lease.asked < self.asked || lease.number == 0 {
            return;
        }
        if lease.number != self.lease {
            (self.lease, self.until) = (lease.number, Mono(0));
        }
        self.asked = lease.asked;
        self.until = self.until.max(from.after(nanos / 100 * USED_PERCENT));
    }
}

/// A cached answer.
#[derive(Debug)]
struct Entry {
    /// The operation from whose result it follows.
    tag: Tag,
    result: KnownResult,
    objects: Vec<Object>,
    promises: Vec<(ReplicaId, Numbers)>,
    /// It was used since it was last considered for eviction.
    used: bool,
}

/// Cached answers by operation. Those that were not used for longest go first.
#[derive(Debug, Default)]
struct Answers {
    known: BTreeMap<Bytes, Entry>,
    order: VecDeque<Bytes>,
    bytes: usize,
}

/// Objects count, too: a faulty replica may add many to those of an ordered answer.
fn size_of(key: &Bytes, entry: &Entry) -> usize {
    let (KnownResult::Bytes(bytes) | KnownResult::SameAs(bytes)) = &entry.result;
    ANSWER_BYTES + key.len() + bytes.len() + size_of_val(&entry.objects[..])
}

impl Answers {
    fn insert(&mut self, key: Bytes, entry: Entry, bytes_max: usize) {
        self.bytes += size_of(&key, &entry);
        match self.known.insert(key.clone(), entry) {
            Some(old) => self.bytes -= size_of(&key, &old),
            None => self.order.push_back(key),
        }
        while self.bytes > bytes_max
            && let Some(key) = self.order.pop_front()
        {
            match self.known.get_mut(&key) {
                Some(entry) if entry.used => {
                    entry.used = false;
                    self.order.push_back(key);
                }
                Some(_) => self.remove(&key),
                None => {}
            }
        }
    }

    /// The key stays in `order` until its turn.
    fn remove(&mut self, key: &Bytes) {
        if let Some(entry) = self.known.remove(key) {
            self.bytes -= size_of(key, &entry);
        }
    }
}

/// Statistics of a cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct CacheStats {
    /// Reads that were answered from the cache.
    pub hits: u64,
    /// Fast reads that were sent to the replicas.
    pub misses: u64,
    /// Answers in the cache.
    pub answers: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Recalls that replicas sent.
    pub recalls: u64,
    /// How often the promises of a replica ended because its lease ran out or was replaced.
    pub leases_lost: u64,
}

/// The cache of one session.
pub(super) struct Cache {
    service: Arc<dyn Caching + Send + Sync>,
    bytes_max: usize,
    sponsors: BTreeMap<ReplicaId, Sponsor>,
    answers: Answers,
    sets: Sets,
    /// What the ordered operations may change that are under way.
    changing: BTreeMap<Tag, Scope>,
    /// The last reads that were answered, with the digest of the answer and its keys.
    answered: VecDeque<(Tag, Digest, Vec<Bytes>)>,
    renew_at: Mono,
    /// Grows whenever numbers of leases may be given again.
    era: u64,
    stats: CacheStats,
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("stats", &self.stats).finish_non_exhaustive()
    }
}

impl Cache {
    /// Drops everything. A new session asks for new leases.
    fn reset(&mut self, now: Mono) {
        self.answers = Answers::default();
        self.sets = Sets::default();
        self.answered.clear();
        self.changing.clear();
        self.sponsors.clear();
        self.era += 1;
        self.renew_at = now;
    }

    /// Forgets the promises of a replica whose place another machine has now.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.sponsors.remove(&replica);
        self.era += 1;
        // They may name a lease that the next machine will grant.
        for entry in self.answers.known.values_mut() {
            entry.promises.retain(|(by, _)| *by != replica);
        }
    }
}

impl Client {
    /// Has this client cache answers to fast reads of `service`, in `bytes_max` of memory.
    #[must_use]
    pub fn with_cache(mut self, service: Arc<dyn Caching + Send + Sync>, bytes_max: usize) -> Self {
        self.cache = Some(Cache {
            service,
            bytes_max,
            sponsors: BTreeMap::new(),
            answers: Answers::default(),
            sets: Sets::default(),
            changing: BTreeMap::new(),
            answered: VecDeque::new(),
            renew_at: self.now,
            era: 0,
            stats: CacheStats::default(),
        });
        self
    }

    /// Statistics of the cache, if there is one.
    #[must_use]
    pub fn cache_stats(&self) -> Option<CacheStats> {
        let cache = self.cache.as_ref()?;
        let (answers, bytes) = (cache.answers.known.len() as u64, cache.answers.bytes as u64);
        Some(CacheStats { answers, bytes, ..cache.stats })
    }

    /// Keeps what follows from an answer, with the promises of the replicas that gave it.
    pub(super) fn keep_answer(&mut self, call: &Call, result: &Bytes, objects: &[Object]) {
        let Some(digest) = call.answer else { return };
        let promises = call.tally.promises(&digest);
        let Some(cache) = self.cache.as_mut().filter(|_| !objects.is_empty()) else { return };
        let whole_set = cache.service.whole_set(&call.submission.operation, result, objects);
        let mut keys = Vec::new();
        let known = cache.service.known(&call.submission.operation, result, objects);
        for Known { key, result, objects } in known {
            keys.push(key.clone());
            let promises = promises.clone();
            let entry = Entry { tag: call.tag, result, objects, promises, used: false };
            cache.answers.insert(key, entry, cache.bytes_max);
        }
        cache.answered.push_back((call.tag, digest, keys));
        if cache.answered.len() > LATE_MAX {
            cache.answered.pop_front();
        }
        // The answer may be so late that this session has used the set already.
        if let Some((set, members)) = whole_set
            && self.is_current(&promises, &[set])
            && let Some(cache) = &mut self.cache
        {
            let watch = ChangeWatch { era: cache.era, objects: Vec::from([set]), promises };
            cache.sets.insert(set, watch, members);
        }
    }

    /// A reply brings a promise, or ends earlier ones. The replies that complete a quorum come
    /// first; those that follow make cached answers last when a replica fails.
    pub(super) fn on_promise(&mut self, from: ReplicaId, tag: Tag, digest: Digest, new: &Promise) {
        let (now, session) = (self.now, self.session);
        let keeps_changed = self.has_fault(Fault::KeepChanged);
        let Some(cache) = self.cache.as_mut().filter(|_| tag.session() == session) else { return };
        if let Tag::Ordered(..) = tag {
            let sponsor = cache.sponsors.entry(from).or_default();
            if new.lease != 0 {
                if !new.changed.is_empty() && !keeps_changed {
                    sponsor.recall(new.number, &new.changed, false, cache.bytes_max);
                }
            } else if sponsor.lease != 0 {
                sponsor.end(now);
                cache.stats.leases_lost += 1;
                cache.renew_at = now;
            }
        }
        let late = cache.answered.iter().find(|(of, what, _)| (*of, *what) == (tag, digest));
        for key in late.into_iter().flat_map(|(.., keys)| keys) {
            let entry = cache.answers.known.get_mut(key).filter(|entry| entry.tag == tag);
            if let Some(entry) = entry
                && entry.promises.iter().all(|(by, _)| *by != from)
            {
                entry.promises.push((from, numbers(tag, new)));
            }
        }
    }

    /// A replica takes back promises. Nothing uses them any more when the answer is sent. Recalls
    /// are numbered, and the answer counts for all before it too.
    pub(super) fn on_recall(
        &mut self,
        from: ReplicaId,
        of: SessionId,
        number: u64,
        what: &[Object],
    ) {
        if self.session != Some(of) {
            return;
        }
        if let Some(cache) = &mut self.cache {
            cache.stats.recalls += 1;
            cache.sponsors.entry(from).or_default().recall(number, what, true, cache.bytes_max);
        }
        self.send_to_replica(from, Message::Dropped(of, number));
    }

    pub(super) fn on_renewed(&mut self, from: ReplicaId, session: SessionId, lease: Lease) {
        let (now, nanos) = (self.now, self.cluster.lease_nanos);
        let begun = if self.has_fault(Fault::LateLease) { now } else { lease.asked };
        let used = self.session == Some(session) && self.leaving == Leaving::No;
        let Some(cache) = self.cache.as_mut().filter(|_| used) else { return };
        let sponsor = cache.sponsors.entry(from).or_default();
        // Nobody can answer a question that was not asked yet.
        if lease.asked <= now {
            let before = (sponsor.lease, sponsor.until > now);
            sponsor.round_trip = (now.0 - lease.asked.0).min(nanos / 4 * 3);
            sponsor.renewed(lease, begun, nanos);
            cache.stats.leases_lost += u64::from(before.1 && sponsor.lease != before.0);
        }
    }

    /// An ordered operation is sent: what it may change is not served until it is answered.
    pub(super) fn change_starts(&mut self, tag: Tag, operation: &Bytes) {
        if let Some(cache) = &mut self.cache {
            let scope = cache.service.scope(operation);
            cache.sets.change_starts(&scope, || cache.service.kept_sets(operation));
            cache.changing.insert(tag, scope);
        }
    }

    pub(super) fn change_ends(&mut self, tag: Tag) {
        if let Some(cache) = &mut self.cache {
            cache.changing.remove(&tag);
        }
    }

    /// A read has to be sent.
    pub(super) fn count_miss(&mut self) {
        self.cache.iter_mut().for_each(|cache| cache.stats.misses += 1);
    }

    /// The session began or ended.
    pub(super) fn reset_cache(&mut self) {
        let now = self.now;
        self.cache.iter_mut().for_each(|cache| cache.reset(now));
    }

    pub(super) fn leases_due(&self) -> Option<Mono> {
        let used = self.session.is_some() && self.leaving == Leaving::No;
        let cache = self.cache.as_ref().filter(|_| used)?;
        (self.cluster.lease_nanos > 0).then_some(cache.renew_at)
    }

    /// Extends the leases if that is due.
    pub(super) fn renew_leases(&mut self) {
        if self.leases_due().is_some_and(|due| due <= self.now) {
            for id in self.cluster.ids() {
                let sponsor = self.cache.as_ref().and_then(|cache| cache.sponsors.get(&id));
                if !sponsor.is_some_and(|it| it.lease == 0 && self.now < it.asking_until) {
                    self.renew_lease(id);
                }
            }
            let next = self.now.after(self.cluster.lease_nanos / RENEWAL_PART);
            self.cache.iter_mut().for_each(|cache| cache.renew_at = next);
        }
    }

    pub(super) fn renew_lease(&mut self, with: ReplicaId) {
        let (now, session) = (self.now, self.session.filter(|_| self.leaving == Leaving::No));
        if let (Some(session), Some(cache)) = (session, &mut self.cache) {
            let sponsor = cache.sponsors.entry(with).or_default();
            let had = sponsor.lease != 0;
            let wanted = sponsor.wanted(now);
            cache.stats.leases_lost += u64::from(had && wanted.number == 0);
            self.send_to_replica(with, Message::Renew(session, wanted));
        }
    }

    #[cfg(feature = "faults")]
    pub(super) fn has_fault(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    #[cfg(not(feature = "faults"))]
    #[expect(clippy::unused_self, reason = "with the feature it depends on the client")]
    pub(super) const fn has_fault(&self, _: Fault) -> bool {
        false
    }

    fn send_to_replica(&mut self, to: ReplicaId, message: Message) {
        let to = To::One(Principal::Replica(to));
        self.outputs.push_back(ClientOutput::Send { to, message });
    }
}
