//! Everything on one file service: clients that keep [diaries](DiariesLoad) and write behind,
//! clients that use [files](FilesLoad) beside those, and an administrator.
//!
//! Delegations take ranges of inode numbers, which the reference file system does not know. So here
//! the model is the file service itself, on one server.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_file_client::BehindSettings;
use bftfs_fs::{
    Call, Credentials, Errno, FileSystem, Operation, RegisteredClient, Response, Rule,
    decode_outcome, registry,
};
use bftfs_proto::Tree;
use bftfs_proto::client::How;
use bftfs_proto::level::LEVEL;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId};
use bytes::Bytes;
use fastrand::Rng;

use super::files::{is_diary, is_repeatable, show};
use super::{
    ADMINISTRATOR, Administration, Admission, Deed, DiariesLoad, FilesLoad, Workload, mount_of,
};
use crate::dice::{Concern, Dice};
use crate::invariants::Violation;
use crate::linear::{Calls, Marked, Model, mark, unmark};
use crate::order::{Order, State};

/// The workload of the default run.
#[derive(Debug)]
pub struct MixedLoad {
    service: FileSystem,
    diaries: DiariesLoad,
    files: FilesLoad,
    level: u32,
    /// Whether clients with even and with odd numbers write behind.
    write_behind: [bool; 2],
    /// The mounts that do, and their clients.
    writers: BTreeMap<u64, ClientId>,
    /// Mounts whose clients may have been revoked.
    pub(super) excused: BTreeSet<u64>,
}

impl MixedLoad {
    /// The workload of a seed.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let mut rng = Dice::new(seed).at(Concern::Mix, 0);
        let administrators = vec![ADMINISTRATOR];
        let service =
            FileSystem { root_mode: 0o777, administrators, ..FileSystem::new(1 << 40, 1 << 30) };
        let write_behind = [rng.u8(0..3) > 0, rng.bool()];
        let is_far = write_behind.contains(&true) && rng.u8(0..8) == 0;
        Self {
            diaries: DiariesLoad::on(service.clone(), is_far)
                .widened(!is_far && seed % 16 == 13)
                .with_options(seed),
            files: FilesLoad::beside_diaries(service.clone(), rng.u8(0..4) == 0),
            service,
            level: rng.u32(LEVEL - 1..=LEVEL),
            write_behind,
            writers: BTreeMap::new(),
            excused: BTreeSet::new(),
        }
    }

    /// The first two clients, which are correct, administer too.
    pub(super) fn for_history(mut self) -> Self {
        self.service.administrators.extend([ClientId(1), ClientId(2)]);
        self.diaries = self.diaries.widened(false);
        self
    }

    /// The calls that are judged by the decided order, unless this one passes a file client.
    pub(super) fn direct_calls(&mut self, ticket: u64) -> Option<&mut Calls> {
        (!self.is_of_diaries(ticket)).then_some(&mut self.files.calls)
    }

    pub(super) fn is_of_diaries(&self, ticket: u64) -> bool {
        self.writers.contains_key(&mount_of(ticket))
    }
}

fn operation_of(deed: Deed) -> Operation {
    match deed {
        Deed::SetReplica { replica, key, former } => {
            let address = ([192, 0, 2, 1 + replica.0.to_le_bytes()[0]], 4800).into();
            Operation::SetReplica { replica, key, address, former }
        }
        Deed::Admit(client, key) => {
            let (key, rule) = (Some(key), Some(Rule::default()));
            Operation::SetClient {
                client,
                record: RegisteredClient { name: String::new(), key, rule },
            }
        }
        Deed::Revoke(client) => Operation::RevokeClient { client },
        Deed::RaiseLevel => Operation::RaiseLevel { level: LEVEL },
    }
}

impl Workload for MixedLoad {
    type Service = Marked<FileSystem>;

    fn set_founders(&mut self, replicas: usize) {
        self.service.founders = replicas;
        self.diaries.set_founders(replicas);
    }

    fn service(&self) -> Self::Service {
        Marked(self.service.clone())
    }

    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How) {
        if self.is_of_diaries(ticket) {
            self.diaries.next_operation(rng, ticket)
        } else {
            self.files.next_operation(rng, ticket)
        }
    }

    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes> {
        if self.is_of_diaries(ticket) {
            self.diaries.repeat(ticket, earlier)
        } else {
            self.files.repeat(ticket, earlier)
        }
    }

    fn rogue_operation(&self, rng: &mut Rng) -> Bytes {
        if rng.bool() {
            Self::wrap(self.diaries.rogue_operation(rng))
        } else {
            self.files.rogue_operation(rng)
        }
    }

    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        if self.is_of_diaries(ticket) {
            return self.diaries.complete(ticket, result);
        }
        // The check of fast reads does not know who asks.
        let is_revoked = self.excused.contains(&mount_of(ticket))
            && decode_outcome(result) == Ok(Err(Errno::EACCES));
        if is_revoked { Ok(()) } else { self.files.complete(ticket, result) }
    }

    fn administration(&self) -> Administration {
        Administration::Everything
    }

    fn administer(&mut self, ticket: u64, deed: Deed) -> Option<Bytes> {
        let call = Call { credentials: Credentials::default(), operation: operation_of(deed) };
        Some(self.files.calls.invoke(ticket, call.encode()))
    }

    fn is_granted(&self, deed: Deed, result: &Bytes) -> Result<bool, Violation> {
        match (deed, decode_outcome(result)) {
            // Adding or removing is refused the second time. Without a first, the run never ends.
            (_, Ok(Ok(_)))
            | (
                Deed::SetReplica { key: None, .. } | Deed::SetReplica { former: None, .. },
                Ok(Err(Errno::EINVAL)),
            ) => Ok(true),
            (Deed::SetReplica { .. }, Ok(Err(Errno::EAGAIN))) => Ok(false),
            (Deed::RaiseLevel, Ok(Err(Errno::EAGAIN))) => Ok(false),
            (_, outcome) => Err(format!("I13: {deed:?} is answered with {outcome:?}")),
        }
    }

    fn may_be_lost(&self, ticket: u64) -> bool {
        self.files.may_be_lost(ticket) || self.diaries.may_be_lost(ticket)
    }

    fn registry_changes(&self, state: &Tree) -> u64 {
        registry::generation(state)
    }

    fn standings(&self, state: &Tree, rogues: &[ClientId]) -> BTreeMap<ClientId, Admission> {
        self.diaries.standings(state, rogues)
    }

    fn level(&self) -> u32 {
        self.level
    }

    fn has_policies(&self) -> bool {
        true
    }

    fn mount(&mut self, mount: u32, client: ClientId) -> Option<BehindSettings> {
        if !self.write_behind[client.0 as usize % 2] {
            return None;
        }
        self.writers.insert(mount.into(), client);
        self.diaries.mount(mount, client)
    }

    fn wrap(operation: Bytes) -> Bytes {
        mark(0, &operation)
    }

    fn is_urgent(wrapped: &Bytes) -> bool {
        bftfs_fs::is_urgent(&unmark(wrapped).1)
    }

    fn lost(&mut self, mount: u32, changes: u64) {
        self.diaries.lost(mount, changes);
    }

    fn excuse(&mut self, mount: u32) {
        self.excused.insert(mount.into());
        self.diaries.excuse(mount);
    }

    fn is_far(&self) -> bool {
        self.diaries.is_far()
    }

    fn judge(&self, order: &Order, state: &Tree) -> Result<(), Violation> {
        self.diaries.judge(order, state)?;
        // What file clients send is not what their users asked for.
        let mut order = order.clone();
        order.strangers.extend(self.writers.values());
        let mut server = Server { service: &self.service, outcomes: &order.outcomes };
        self.files.calls.judge(&mut server, &order)
    }
}

/// Follows the execution of the decided order on one server.
struct Server<'a> {
    service: &'a FileSystem,
    /// The present one, and all later ones.
    outcomes: &'a [(Bytes, State)],
}

impl Model for Server<'_> {
    fn perform(&mut self, _: &Context, _: &Bytes) -> Bytes {
        self.outcomes = &self.outcomes[1..];
        self.outcomes[0].0.clone()
    }

    fn query(&mut self, operation: &Bytes) -> Option<Bytes> {
        let State { tree, time } = &self.outcomes[0].1;
        let context =
            Context { client: ClientId(0), session: SessionId(0), time: *time, seq: Seq(0) };
        Some(self.service.query(tree, &context, operation)?.result.to_bytes())
    }

    fn is_repeatable(operation: &Bytes) -> bool {
        is_repeatable(operation)
    }

    /// A listing has no attributes for a delegated directory, and stays in caches when that is
    /// returned.
    fn allows(expected: &Bytes, found: &Bytes) -> bool {
        let (Ok(Ok(Response::Entries { mut entries, end })), Ok(Ok(listing))) =
            (decode_outcome(expected), decode_outcome(found))
        else {
            return expected == found;
        };
        if let Response::Entries { entries: found, .. } = &listing {
            for (entry, found) in entries.iter_mut().zip(found) {
                entry.attributes.take_if(|_| found.attributes.is_none() && is_diary(found));
            }
        }
        listing == Response::Entries { entries, end }
    }

    fn close(&mut self, _: SessionId) {
        self.outcomes = &self.outcomes[1..];
    }

    fn show(result: &Bytes) -> String {
        show(result)
    }
}
