//! Delegations of clients that have a rule.

use bftfs_fs::{Call, Errno, Logged, Operation, Outcome, ROOT, Response, Rule};
use bftfs_proto::types::{ClientId, Wall};

use super::setup::{OTHER, administered, set_rule, some_users};
use crate::harness::{
    ADMIN, Host, attributes, create, errno, lookup, mkdir, name, root, setxattr, user,
};

/// An operation of the administrator, in another session.
fn other(host: &mut Host, operation: Operation) -> Outcome {
    (host.client, host.session) = (ADMIN, OTHER);
    let outcome = host.order(operation);
    host.client = ClientId(1);
    outcome
}

#[test]
fn the_replicas_check_a_logged_change_against_the_rule() {
    let mut host = administered();
    set_rule(&mut host, ClientId(1), some_users());
    let make = Operation::MkdirDelegated { parent: ROOT, name: name("top"), mode: 0o777 };
    let top = attributes(host.order(make)).ino;
    assert_eq!(errno(host.order(Operation::Delegate { ino: top })), Errno::EOPNOTSUPP);
    let granted = host.order(Operation::Redelegate { ino: top, files_max: 9 });
    assert!(matches!(granted, Ok(Response::Regranted { rule, .. }) if rule == some_users()));
    for (first, who, expected) in [(0, root(), 0), (1, user(4, 7, &[]), 1)] {
        let operation = create(top, &first.to_string(), 0o600);
        let data = Call { credentials: who, operation }.encode();
        let entries = vec![Logged { time: Wall(0), bytes: data.len().try_into().unwrap() }];
        let answer = host.order(Operation::Log { first, entries, returned: Vec::new(), data });
        assert!(matches!(answer, Ok(Response::Replayed { refused, .. }) if refused == expected));
    }
    assert_eq!(attributes(other(&mut host, lookup(top, "0"))).uid, 99);
    assert_eq!(errno(other(&mut host, lookup(top, "1"))), Errno::ENOENT);
}

#[test]
fn a_client_gets_no_directory_of_which_it_could_not_read_everything() {
    let only_squashed = Rule { squash: Some((99, 99)), ..Rule::default() };
    for rule in [some_users(), only_squashed] {
        for hidden in ["nothing", "file", "attribute"] {
            let mut host = administered();
            set_rule(&mut host, ClientId(1), rule.clone());
            let top = host.make(mkdir(ROOT, "top", 0o777)).ino;
            match hidden {
                "file" => drop(other(&mut host, create(top, "secret", 0o600)).unwrap()),
                "attribute" => drop(other(&mut host, setxattr(top, "trusted.a", "b")).unwrap()),
                _ => {}
            }
            let granted = host.order(Operation::Redelegate { ino: top, files_max: 9 });
            assert_eq!(granted.is_ok(), hidden == "nothing", "{hidden}");
        }
    }
}
