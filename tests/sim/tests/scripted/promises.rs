//! What a mount caches, and what a faulty replica adds to that.

use bftfs_fs::{Operation, ROOT, RegisteredClient, Response, Rule, Touch};
use bftfs_proto::config::READ_OBJECTS_MAX;
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Object};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

fn list(plus: bool) -> Operation {
    Operation::Readdir { ino: ROOT, cookie: 0, bytes_max: 4096, plus, touch: Touch::Never }
}

/// A confined mount lists its root with attributes, and another makes a directory in it. Returns
/// what the first is then told.
fn after_a_change_of_the_subtree(look: Operation) -> Response {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    let Ok(Response::Attributes(top)) = net.call(admin, mkdir(ROOT, "top")) else { panic!() };
    let rule = Some(Rule { subtree: Some(top.ino), ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    net.call(admin, Operation::SetClient { client: ClientId(2), record }).unwrap();
    let confined = net.mount_with(2, key(102), true);
    net.call(confined, list(true)).unwrap();
    net.call(admin, mkdir(top.ino, "new")).unwrap();
    net.call(confined, look).unwrap()
}

#[test]
fn a_confined_mount_lists_a_new_name_in_its_root() {
    let Response::Entries { entries, .. } = after_a_change_of_the_subtree(list(false)) else {
        panic!()
    };
    assert_eq!(entries.into_iter().map(|entry| entry.name).collect::<Vec<_>>(), [".", "..", "new"]);
}

#[test]
fn a_confined_mount_sees_new_attributes_of_its_root() {
    let look = Operation::Getattr { ino: ROOT };
    let Response::Attributes(root) = after_a_change_of_the_subtree(look) else { panic!() };
    assert_eq!(root.nlink, 3);
}

/// Replica 3 says that each answer depends on the rights of as many files as it may name. The cache
/// has 1 MiB.
#[test]
fn objects_that_a_faulty_replica_adds_count_for_the_size_of_a_cache() {
    let net = &mut Net::new(4);
    let mount = net.mount_with(1, key(101), true);
    for name in 0..100 {
        net.rule(move |packet| match packet.message {
            Message::Reply(_) if packet.from == Machine(3) => Routing::Lose,
            Message::Reply(_) => Routing::Delay(10 * MILLI),
            _ => Routing::Pass,
        });
        let ticket = net.submit(mount, mkdir(ROOT, &name.to_string()));
        net.run(5 * MILLI);
        let mut reply = net.last_reply(3, mount);
        reply.promise.known = (0..READ_OBJECTS_MAX as u64).map(|at| Object(at << 3 | 3)).collect();
        net.say(Machine(3), Mount(mount), Message::Reply(reply));
        net.wait(ticket).unwrap().unwrap();
    }
    let answers = net.users[mount].host.client.cache_stats().unwrap().answers;
    let bytes = answers * (READ_OBJECTS_MAX * size_of::<Object>()) as u64;
    assert!((1..=1 << 20).contains(&bytes), "{answers} answers take {bytes} bytes");
}
