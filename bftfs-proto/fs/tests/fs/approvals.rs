//! Changes for which several administrators have to ask.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bftfs_fs::approvals::{REQUESTS_MAX, request_nanos};
use bftfs_fs::registry::client;
use bftfs_fs::{
    AdminRequest, Errno, FileSystem, LEVEL, Operation, Outcome, RegisteredClient, Response, Rule,
};
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::types::{ClientId, ReplicaId};
use proptest::collection::vec;
use proptest::prelude::*;

use super::harness::*;

/// The first administrators have the numbers from 1.
fn host(administrators: u32, needed: u32) -> Host {
    host_at(LEVEL, administrators, needed)
}

/// Below level 4, an administrator has one request. `requests.rs` tests several.
fn host_at(level: u32, administrators: u32, needed: u32) -> Host {
    let administrators = (1..=administrators).map(ClientId).collect();
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { founders: 4, administrators, ..plain }).at_level(level);
    assert_eq!(ask(&mut host, 1, &Operation::SetApprovals { needed }), Ok(Response::Done));
    host
}

pub(crate) fn ask(host: &mut Host, administrator: u32, operation: &Operation) -> Outcome {
    host.client = ClientId(administrator);
    host.order(operation.clone())
}

pub(crate) fn requested(asked: u32, needed: u32) -> Outcome {
    Ok(Response::Requested { asked, needed })
}

pub(crate) fn requests(host: &mut Host) -> Vec<AdminRequest> {
    host.client = ClientId(1);
    match host.root(Operation::ListRequests) {
        Ok(Response::Requests { requests, .. }) => requests,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn key(seed: u8) -> PublicKey {
    Signer::from_seed(&[seed; 32]).public()
}

pub(crate) fn replace(replica: u32, with: u8) -> Operation {
    let address = SocketAddr::from(([192, 0, 2, 1], with.into()));
    let (key, former) = (Some(key(with)), Some(key(0)));
    Operation::SetReplica { replica: ReplicaId(replica), key, address, former }
}

/// Gives a client a rule and a key.
pub(crate) fn set(id: u32, admin: bool, seed: u8) -> Operation {
    let rule = Some(Rule { admin, ..Rule::default() });
    let record = RegisteredClient { name: String::new(), key: Some(key(seed)), rule };
    Operation::SetClient { client: ClientId(id), record }
}

pub(crate) fn revoke(id: u32) -> Operation {
    Operation::RevokeClient { client: ClientId(id) }
}

#[test]
fn a_thief_of_one_key_changes_neither_replicas_nor_administrators() {
    a_thief_changes_nothing(3);
    a_thief_changes_nothing(LEVEL);
}

fn a_thief_changes_nothing(level: u32) {
    let mut host = host_at(level, 3, 2);
    let thief = 3;
    for change in [
        replace(0, 10),
        set(7, true, 11),
        set(1, true, 12),
        set(1, false, 12),
        set(thief, true, 13),
        revoke(1),
        Operation::SetApprovals { needed: 1 },
        Operation::SetApprovals { needed: 3 },
    ] {
        // From level 4 on, a request does not replace the last one.
        if level >= 4 {
            drop(ask(&mut host, thief, &Operation::Withdraw));
        }
        for _ in 0..2 {
            assert_eq!(ask(&mut host, thief, &change), requested(1, 2), "{change:?}");
        }
        assert_eq!(requests(&mut host).len(), 1, "it has one request");
    }
    // What protects or serves users is done at once.
    ask(&mut host, 1, &set(7, false, 14)).unwrap();
    assert_eq!(ask(&mut host, 1, &revoke(7)), Ok(Response::Done));
    let capacity = Operation::SetCapacity { bytes: None, inodes: None, memory_bytes: None };
    assert!(matches!(ask(&mut host, 1, &capacity), Ok(Response::Capacity(_))));
    // The others expel it.
    assert_eq!(ask(&mut host, 1, &revoke(thief)), requested(1, 2));
    assert_eq!(ask(&mut host, 2, &revoke(thief)), Ok(Response::Done));
    assert_eq!(ask(&mut host, thief, &replace(0, 10)), Err(Errno::EACCES));
    assert_eq!(requests(&mut host), [], "nor does its request count any more");
}

#[test]
fn a_change_is_made_when_enough_ask_for_exactly_that() {
    let mut host = host_at(3, 4, 3);
    assert_eq!(ask(&mut host, 1, &replace(0, 10)), requested(1, 3));
    assert_eq!(ask(&mut host, 2, &replace(0, 11)), requested(1, 3), "another key");
    assert_eq!(ask(&mut host, 3, &replace(0, 10)), requested(2, 3));
    assert_eq!(ask(&mut host, 3, &Operation::Withdraw), Ok(Response::Done));
    assert_eq!(ask(&mut host, 3, &Operation::Withdraw), Err(Errno::ENOENT));
    assert_eq!(ask(&mut host, 4, &replace(0, 10)), requested(2, 3));
    assert_eq!(ask(&mut host, 2, &replace(0, 10)), Ok(Response::Done), "it changed its mind");
    assert_eq!(requests(&mut host), []);
    assert_eq!(ask(&mut host, 1, &replace(0, 10)), Ok(Response::Done), "it is so already");
    assert_eq!(ask(&mut host, 1, &replace(1, 12)), Err(Errno::EAGAIN), "refused before");
    assert_eq!(requests(&mut host), [], "anybody needs to agree");
    // Nobody who is no administrator has a say.
    for operation in [Operation::ListRequests, Operation::Withdraw, replace(0, 13)] {
        assert_eq!(ask(&mut host, 9, &operation), Err(Errno::EPERM));
    }
}

#[test]
fn a_request_expires() {
    let mut host = host(3, 2);
    ask(&mut host, 1, &replace(0, 10)).unwrap();
    let until = requests(&mut host)[0].until;
    host.time += request_nanos(LEVEL);
    assert!(host.now() > until);
    assert_eq!(ask(&mut host, 2, &replace(0, 10)), requested(1, 2));
    host.time += request_nanos(LEVEL) - 10;
    assert_eq!(ask(&mut host, 1, &replace(0, 10)), Ok(Response::Done));
}

#[test]
fn a_request_ends_when_its_administrator_or_its_client_changes() {
    let mut host = host(4, 2);
    ask(&mut host, 1, &set(7, true, 10)).unwrap();
    ask(&mut host, 2, &set(1, true, 11)).unwrap();
    assert_eq!(ask(&mut host, 3, &set(1, true, 11)), Ok(Response::Done));
    assert_eq!(ask(&mut host, 2, &set(7, true, 10)), requested(1, 2), "it was the old key's");
    assert_eq!(ask(&mut host, 1, &set(7, true, 10)), Ok(Response::Done));
    assert!(client(&host.tree, ClientId(7)).unwrap().rule.unwrap().admin);
    // Meanwhile, somebody else is admitted with the same number.
    ask(&mut host, 1, &set(8, true, 20)).unwrap();
    ask(&mut host, 2, &set(8, false, 21)).unwrap();
    assert_eq!(requests(&mut host), []);
}

#[test]
fn there_are_always_enough_administrators() {
    let mut host = host(2, 2);
    for needed in [0, 3] {
        assert_eq!(ask(&mut host, 1, &Operation::SetApprovals { needed }), Err(Errno::ERANGE));
    }
    for change in [revoke(2), set(2, false, 10), revoke(1)] {
        assert_eq!(ask(&mut host, 1, &change), Err(Errno::EPERM));
    }
    let one = Operation::SetApprovals { needed: 1 };
    ask(&mut host, 1, &set(7, true, 10)).unwrap();
    ask(&mut host, 1, &one).unwrap();
    assert_eq!(ask(&mut host, 2, &one), Ok(Response::Done));
    assert_eq!(ask(&mut host, 2, &revoke(1)), Ok(Response::Done));
    assert_eq!(ask(&mut host, 2, &revoke(2)), Err(Errno::EPERM));
    let most = u32::try_from(REQUESTS_MAX).unwrap();
    let many = &mut self::host(most + 1, 1);
    let too_many = Operation::SetApprovals { needed: most + 1 };
    assert_eq!(ask(many, 1, &too_many), Err(Errno::ERANGE));
    assert_eq!(ask(many, 1, &Operation::SetApprovals { needed: most }), Ok(Response::Done));
    // Below level 4, the oldest request ends for one too many.
    let many = &mut host_at(3, most + 1, most);
    for id in 1..=most + 1 {
        assert_eq!(ask(many, id, &replace(0, u8::try_from(id).unwrap())), requested(1, most));
    }
    assert_eq!(requests(many)[0].administrator, ClientId(2));
}

#[test]
fn a_copy_of_the_state_needs_one_administrator() {
    let mut host = host(2, 2);
    ask(&mut host, 1, &replace(0, 10)).unwrap();
    host.begin_anew();
    assert_eq!(ask(&mut host, 1, &replace(0, 10)), Ok(Response::Done));
}

/// What was agreed on, and what administrators ask for: the number of a change, of [`change`].
#[derive(Default)]
struct Model {
    needed: u32,
    key: Option<u32>,
    wishes: BTreeMap<u32, u32>,
}

/// Three keys for another administrator, and three numbers of those who have to ask.
fn change(number: u32) -> Operation {
    match number {
        0..3 => set(50, true, u8::try_from(number).unwrap()),
        _ => Operation::SetApprovals { needed: number - 2 },
    }
}

impl Model {
    fn ask(&mut self, administrator: u32, change: u32) -> Outcome {
        if self.key == Some(change) || self.needed + 2 == change {
            return Ok(Response::Done);
        }
        self.wishes.insert(administrator, change);
        let same = self.wishes.values().filter(|wish| **wish == change);
        let asked = u32::try_from(same.count()).unwrap();
        if asked < self.needed {
            return requested(asked, self.needed);
        }
        self.wishes.retain(|_, wish| *wish != change);
        if change < 3 {
            self.key = Some(change);
            self.wishes.retain(|_, wish| *wish >= 3);
        } else {
            (self.needed, self.wishes) = (change - 2, BTreeMap::new());
        }
        Ok(Response::Done)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn administrators_get_what_a_simple_model_gives_them(
        steps in vec((1..=4_u32, 0..7_u32), 1..60),
    ) {
        let mut host = host_at(3, 4, 1);
        let mut model = Model { needed: 1, ..Model::default() };
        for (administrator, number) in steps {
            if number == 6 {
                let had = model.wishes.remove(&administrator).map(|_| Response::Done);
                let outcome = ask(&mut host, administrator, &Operation::Withdraw);
                prop_assert_eq!(outcome, had.ok_or(Errno::ENOENT));
            } else {
                let outcome = ask(&mut host, administrator, &change(number));
                prop_assert_eq!(outcome, model.ask(administrator, number));
            }
        }
    }
}
