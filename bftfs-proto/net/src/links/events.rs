//! Received events on their way to the agreement: one queue per member, so that a flood of one does
//! not delay the messages of another.
//!
//! Replicas have priority over clients, since a vote is cheap and a read may not be; but after a
//! run of events from replicas, a client gets its turn, so that a flood from replicas cannot lock
//! clients out. Within each class, members take turns.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use tokio::sync::{Notify, Semaphore};

use super::Event;

/// Capacity of one member's queue.
const PLACES: usize = 128;
/// Message bytes that use one unit of capacity: a large message uses many.
const PLACE_BYTES: usize = 16 << 10;
/// Consecutive events of replicas while one of a client waits.
const STREAK_MAX: u32 = 16;

/// The events of one member, each with the capacity that it uses, and the key of the machine that
/// caused it if that matters.
#[derive(Debug)]
struct Queue {
    room: Arc<Semaphore>,
    waiting: VecDeque<(Event, u32, Option<PublicKey>)>,
}

impl Default for Queue {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(PLACES)), waiting: VecDeque::new() }
    }
}

#[derive(Debug, Default)]
struct State {
    queues: BTreeMap<Principal, Queue>,
    /// The members whose events were taken last, one replica and one client.
    last: [Option<Principal>; 2],
    /// Events of replicas since the last one of a client.
    streak: u32,
    /// The keys of the members that have changed. One that was removed has none.
    keys: BTreeMap<Principal, Option<PublicKey>>,
    closed: bool,
}

impl State {
    /// Skips the events of machines that have lost their place since.
    fn next(&mut self) -> Option<Event> {
        loop {
            let (from, event, key) = self.pop()?;
            if key.is_none() || self.keys.get(&from).is_none_or(|present| *present == key) {
                return Some(event);
            }
        }
    }

    fn pop(&mut self) -> Option<(Principal, Event, Option<PublicKey>)> {
        let replica = self.next_member(0);
        let client = match replica {
            Some(_) if self.streak < STREAK_MAX => None,
            _ => self.next_member(1),
        };
        self.streak = if client.is_some() { 0 } else { self.streak.saturating_add(1) };
        let class = usize::from(client.is_some());
        let turn = client.or(replica)?;
        self.last[class] = Some(turn);
        let queue = self.queues.get_mut(&turn)?;
        let (event, places, key) = queue.waiting.pop_front()?;
        queue.room.add_permits(places as usize);
        Some((turn, event, key))
    }

    /// Returns the next member of a class, in round-robin order, that has an event.
    fn next_member(&self, class: usize) -> Option<Principal> {
        let (first, last) = match class {
            0 => (Principal::Replica(ReplicaId(0)), Principal::Replica(ReplicaId(u32::MAX))),
            _ => (Principal::Client(ClientId(0)), Principal::Client(ClientId(u32::MAX))),
        };
        let speaks = |(id, queue): (&Principal, &Queue)| (!queue.waiting.is_empty()).then_some(*id);
        let before = self.last[class].unwrap_or(last);
        let after = self.queues.range((Bound::Excluded(before), Bound::Included(last)));
        let again = self.queues.range(first..=before);
        after.chain(again).find_map(speaks)
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    wake: Notify,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sending end. Clones share the queues.
#[derive(Clone, Debug)]
pub struct EventSender(Arc<Shared>);

/// The receiving end. When it is dropped, senders that wait for capacity return.
#[derive(Debug)]
pub struct Events(Arc<Shared>);

/// Returns the two ends of empty queues.
#[must_use]
pub fn event_queue() -> (EventSender, Events) {
    let shared = Arc::new(Shared::default());
    (EventSender(shared.clone()), Events(shared))
}

impl EventSender {
    /// Queues an event of this member as soon as there is capacity for it. `bytes` is the size of
    /// its message. Returns false if the receiver is gone.
    pub async fn send(&self, from: Principal, bytes: usize, event: Event) -> bool {
        self.send_with_key(from, None, bytes, event).await
    }

    /// Like [`Self::send`], for an event that counts only while the member has this key.
    pub(super) async fn send_with_key(
        &self,
        from: Principal,
        key: Option<PublicKey>,
        bytes: usize,
        event: Event,
    ) -> bool {
        let places = 1 + bytes / PLACE_BYTES;
        let places = u32::try_from(places.min(PLACES)).unwrap_or(1);
        // Unlocked while it waits for capacity, so that other members' events are not delayed.
        let room = {
            let mut state = self.0.state();
            if state.closed {
                return false;
            }
            state.queues.entry(from).or_default().room.clone()
        };
        // The permits are returned when the event is taken.
        let Ok(permit) = room.acquire_many(places).await else { return false };
        permit.forget();
        let mut state = self.0.state();
        state.queues.entry(from).or_default().waiting.push_back((event, places, key));
        drop(state);
        self.0.wake.notify_one();
        true
    }

    /// A member has this key from now on, or was removed.
    pub(super) fn set_key(&self, of: Principal, key: Option<PublicKey>) {
        self.0.state().keys.insert(of, key);
    }

    /// Whether the receiver is gone.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.state().closed
    }
}

impl Events {
    /// Waits for the next event. Cancel safe.
    pub async fn recv(&mut self) -> Event {
        loop {
            if let Some(event) = self.try_recv() {
                return event;
            }
            self.0.wake.notified().await;
        }
    }

    /// Returns the next event, if there is one.
    pub fn try_recv(&mut self) -> Option<Event> {
        self.0.state().next()
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.closed = true;
        state.queues.values().for_each(|queue| queue.room.close());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIAR: Principal = Principal::Replica(ReplicaId(1));
    const ALICE: Principal = Principal::Client(ClientId(1));
    const BOB: Principal = Principal::Client(ClientId(2));

    /// Queues as many events of `from` as there is capacity for.
    async fn flood(sender: &EventSender, from: Principal, bytes: usize) -> usize {
        let mut count = 0;
        loop {
            let sent = sender.send(from, bytes, Event::Connected(from));
            let Ok(sent) = tokio::time::timeout(std::time::Duration::ZERO, sent).await else {
                return count;
            };
            assert!(sent);
            count += 1;
        }
    }

    fn take(events: &mut Events, count: usize) -> Vec<Principal> {
        let whose = |event| match event {
            Event::Connected(from) => from,
            other => panic!("{other:?}"),
        };
        (0..count).map_while(|_| events.try_recv()).map(whose).collect()
    }

    #[tokio::test]
    async fn a_flood_takes_its_own_room_and_its_own_turn_only() {
        let (sender, mut events) = event_queue();
        assert_eq!(flood(&sender, ALICE, 0).await, PLACES);
        assert_eq!(flood(&sender, BOB, 1 << 20).await, 1, "one megabyte takes half of the places");
        assert_eq!(take(&mut events, 3), [ALICE, BOB, ALICE]);
        assert_eq!(flood(&sender, LIAR, 0).await, PLACES);
        assert!(sender.send(BOB, 0, Event::Connected(BOB)).await);
        let streak = STREAK_MAX as usize;
        let taken = take(&mut events, streak + 2);
        assert_eq!(taken[..streak], [LIAR; STREAK_MAX as usize]);
        assert_eq!(taken[streak..], [BOB, LIAR]);
        assert_eq!(take(&mut events, usize::MAX).len(), 2 * PLACES - 2 + 1 - taken.len());
        assert!(sender.send(ALICE, 0, Event::Connected(ALICE)).await, "there is room again");
    }

    #[tokio::test]
    async fn what_a_former_machine_has_sent_is_not_taken_for_its_successor() {
        let (sender, mut events) = event_queue();
        let [former, present] = [1, 2].map(|byte| Some(PublicKey([byte; 32])));
        let send = |key, mark| sender.send_with_key(LIAR, key, 0, Event::Connected(mark));
        assert!(send(former, ALICE).await && send(former, ALICE).await);
        assert_eq!(take(&mut events, 1), [ALICE]);
        sender.set_key(LIAR, present);
        assert!(send(former, ALICE).await && send(present, BOB).await);
        assert_eq!(take(&mut events, usize::MAX), [BOB]);
        sender.set_key(LIAR, None);
        assert!(send(present, BOB).await && send(None, LIAR).await);
        assert_eq!(take(&mut events, usize::MAX), [LIAR]);
        assert_eq!(flood(&sender, LIAR, 0).await, PLACES, "what was skipped takes no room");
    }

    #[tokio::test]
    async fn a_waiting_sender_learns_that_the_receiver_is_gone() {
        let (sender, events) = event_queue();
        flood(&sender, ALICE, 0).await;
        let waiting = sender.send(ALICE, 0, Event::Connected(ALICE));
        let (sent, ()) = tokio::join!(waiting, async { drop(events) });
        assert!(!sent && sender.is_closed());
        assert!(!sender.send(BOB, 0, Event::Connected(BOB)).await);
    }
}
