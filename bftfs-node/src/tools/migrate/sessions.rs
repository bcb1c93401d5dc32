//! The sessions of release 0905bbe. They decide which requests of a batch were executed, and when
//! locks and files without names went away.

use std::collections::BTreeMap;

use bftfs_proto::service::Context;
use bftfs_proto::types::{ClientId, Seq, SessionId, SlotIndex, Wall};
use bftfs_proto::{Tree, codec};
use serde::Deserialize;

use super::journal::{Body, Request};
use super::operations::Files;

/// One more session of a client closed the one that it had used least recently.
const CLIENT_SESSIONS_MAX: usize = 16;
/// The most by which a batch advances the clock, and how often sessions are checked for expiry.
const STEP_NANOS: u64 = 1_000_000_000;
/// How long a session may be unused.
const PATIENCE_NANOS: u64 = 90 * STEP_NANOS;
/// The time of the last use is recorded again when it is so old.
const GRAIN_NANOS: u64 = 10 * STEP_NANOS;

#[derive(Deserialize)]
struct Session {
    client: ClientId,
    nonce: u64,
    /// When it was last used, on the sessions' clock.
    active: u64,
    /// The number of the last request in each slot.
    #[serde(skip)]
    slots: BTreeMap<SlotIndex, u64>,
}

/// The session table, without the answers.
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    ever_opened: u64,
    clock: u64,
    /// The agreed time of the last operation.
    time: Wall,
}

impl Sessions {
    /// Reads the table of a checkpoint; `None` if it is malformed.
    pub(super) fn read(table: &Tree, time: Wall) -> Option<Self> {
        let mut sessions = Self { open: BTreeMap::new(), ever_opened: 0, clock: time.0, time };
        let id = |key: &[u8]| Some(SessionId(u64::from_be_bytes(*key.first_chunk()?)));
        for (key, _) in table.prefix(&[]) {
            let record = table.try_get(key).ok()??;
            match key {
                [0, key @ ..] => drop(sessions.open.insert(id(key)?, codec::decode(&record).ok()?)),
                [1, key @ ..] => {
                    let slot = SlotIndex(u16::from_be_bytes(*key.last_chunk()?));
                    let (number, _answer) = postcard::take_from_bytes(&record).ok()?;
                    sessions.open.get_mut(&id(key)?)?.slots.insert(slot, number);
                }
                [3] => sessions.ever_opened = codec::decode(&record).ok()?,
                [4] => sessions.clock = codec::decode(&record).ok()?,
                _ => {}
            }
        }
        Some(sessions)
    }

    pub(super) fn time(&self) -> Wall {
        self.time
    }

    /// Executes the batch `seq`.
    pub(super) fn execute(
        &mut self,
        files: &mut Files<'_>,
        seq: Seq,
        proposed: Wall,
        requests: &[Request],
    ) -> anyhow::Result<()> {
        let first = Wall(proposed.0.max(self.time.0.saturating_add(1)));
        self.expire(files, first);
        self.time = Wall(first.0.saturating_add(requests.len() as u64));
        for (index, &(client, ref body, ..)) in (0..).zip(requests) {
            let time = Wall(first.0.saturating_add(index));
            match *body {
                Body::Open(nonce) => self.open(files, client, nonce, time),
                Body::Operation(session, slot, number, ref call) => {
                    if self.take(client, session, slot, number) {
                        files.execute(&Context { client, session, time, seq }, call)?;
                    }
                }
                Body::Close(session, slot, number) => {
                    if self.take(client, session, slot, number) {
                        self.close(files, session, time);
                    }
                }
            }
        }
        Ok(())
    }

    /// Records a request, if it is the next one of its slot.
    fn take(&mut self, client: ClientId, id: SessionId, slot: SlotIndex, number: u64) -> bool {
        let Some(session) = self.open.get_mut(&id).filter(|session| session.client == client)
        else {
            return false;
        };
        let last = session.slots.entry(slot).or_default();
        if last.checked_add(1) != Some(number) {
            return false;
        }
        *last = number;
        if self.clock.saturating_sub(session.active) > GRAIN_NANOS {
            session.active = self.clock;
        }
        true
    }

    fn open(&mut self, files: &mut Files<'_>, client: ClientId, nonce: u64, time: Wall) {
        let own = || self.open.iter().filter(|(_, session)| session.client == client);
        if own().any(|(_, session)| session.nonce == nonce) {
            return;
        }
        let idle = own().map(|(id, session)| (session.active, *id)).min();
        if let Some((_, id)) = idle.filter(|_| own().count() >= CLIENT_SESSIONS_MAX) {
            self.close(files, id, time);
        }
        self.ever_opened += 1;
        let session = Session { client, nonce, active: self.clock, slots: BTreeMap::new() };
        self.open.insert(SessionId(self.ever_opened), session);
    }

    fn close(&mut self, files: &mut Files<'_>, id: SessionId, time: Wall) {
        self.open.remove(&id);
        files.close_session(id, time);
    }

    /// Advances the clock to a batch, and closes the sessions that were unused for too long.
    fn expire(&mut self, files: &mut Files<'_>, now: Wall) {
        let before = self.clock;
        self.clock = before.saturating_add(now.0.saturating_sub(self.time.0).min(STEP_NANOS));
        if before / STEP_NANOS == self.clock / STEP_NANOS {
            return;
        }
        let is_over =
            |session: &Session| self.clock.saturating_sub(session.active) > PATIENCE_NANOS;
        let over = self.open.iter().filter(|(_, session)| is_over(session));
        for id in over.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(files, id, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use bftfs_fs::{Call, Credentials, FileSystem, Operation, ROOT, Response, decode_outcome};
    use bftfs_proto::auth::Signature;
    use bftfs_proto::service::Service as _;
    use bftfs_proto::types::ReplicaId;

    use super::*;

    const ALICE: ClientId = ClientId(1);

    fn request(client: ClientId, body: Body) -> Request {
        (client, body, Signature::NONE, ReplicaId(0))
    }

    fn call(operation: Operation) -> bytes::Bytes {
        Call { credentials: Credentials::default(), operation }.encode()
    }

    fn mkdir(client: ClientId, session: u64, number: u64, name: &'static str) -> Request {
        let call = call(Operation::Mkdir { parent: ROOT, name: name.into(), mode: 0o755 });
        request(client, Body::Operation(SessionId(session), SlotIndex(0), number, call))
    }

    /// The names that batches create, which are a second apart.
    fn names_after(batches: impl IntoIterator<Item = Vec<Request>>) -> Vec<bytes::Bytes> {
        let (service, mut tree) = (FileSystem::new(1 << 20, 100), Tree::new());
        service.genesis(&mut tree);
        let mut files = Files::new(&service, tree);
        let mut sessions = Sessions::read(&Tree::new(), Wall(0)).unwrap();
        for (seq, batch) in (1..).zip(batches) {
            sessions.execute(&mut files, Seq(seq), Wall(seq * STEP_NANOS), &batch).unwrap();
        }
        let (ino, touch) = (ROOT, bftfs_fs::Touch::Never);
        let list = Operation::Readdir { ino, cookie: 2, bytes_max: 4096, plus: false, touch };
        let context = Context { client: ALICE, session: SessionId(0), time: Wall(0), seq: Seq(0) };
        let reading = service.query(&files.into_tree(), &context, &call(list)).unwrap();
        let outcome = decode_outcome(&reading.result.to_bytes()).unwrap();
        let Ok(Response::Entries { entries, .. }) = outcome else { panic!("{outcome:?}") };
        entries.into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn only_the_next_request_of_an_own_open_session_is_executed() {
        let batch = vec![
            request(ALICE, Body::Open(7)),
            request(ALICE, Body::Open(7)),
            mkdir(ALICE, 2, 1, "opened twice"),
            mkdir(ALICE, 1, 1, "first"),
            mkdir(ALICE, 1, 1, "repeated"),
            mkdir(ALICE, 1, 3, "early"),
            mkdir(ClientId(2), 1, 2, "foreign"),
            mkdir(ALICE, 1, 2, "second"),
            request(ALICE, Body::Close(SessionId(1), SlotIndex(0), 3)),
            mkdir(ALICE, 1, 4, "closed"),
        ];
        assert_eq!(names_after([batch]), ["first", "second"]);
    }

    #[test]
    fn the_seventeenth_session_closes_the_first_and_unused_ones_expire() {
        let mut opening: Vec<_> = (0..17).map(|nonce| request(ALICE, Body::Open(nonce))).collect();
        opening.push(mkdir(ALICE, 1, 1, "evicted"));
        let mut batches = vec![opening];
        batches.extend((0..88).map(|_| Vec::new()));
        batches.push(vec![mkdir(ALICE, 2, 1, "in time")]);
        batches.extend((0..3).map(|_| Vec::new()));
        batches.push(vec![mkdir(ALICE, 3, 1, "expired"), mkdir(ALICE, 2, 2, "renewed")]);
        assert_eq!(names_after(batches), ["in time", "renewed"]);
    }
}
