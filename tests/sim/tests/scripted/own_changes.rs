//! A replica recalls a promise although its client has changed the object itself meanwhile. The
//! answer that says so may be late. Replica 1 is faulty.

use bftfs_fs::{Ino, Operation, Outcome, ROOT, RenameMode, Response};
use bftfs_proto::message::{Message, Reply, Tag};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

fn ino(outcome: &Outcome) -> Ino {
    let Ok(Response::Attributes(found)) = outcome else { panic!("{outcome:?}") };
    found.ino
}

/// A mount stats `top/file` while it renames `top/sub`, perhaps `out` of the tree. Replica 2
/// answers the stat before the rename, and its answer to the rename is late. Replicas 1 and 3
/// answer the stat afterwards. Another mount then gets `top` delegated, and writes to the file,
/// while replica 3 hears nothing from the other replicas.
fn stat_across_rename(out: bool) {
    let net = &mut Net::new(4);
    let (maker, reader, writer) = (net.mount(1), net.default_mount(2), net.default_mount(3));
    let top = ino(&net.call(maker, mkdir(ROOT, "top")));
    net.call(maker, mkdir(top, "sub")).unwrap();
    let (file, other) = (net.open(writer, top, "file"), net.open(writer, top, "other"));
    net.plain(reader, mkdir(ROOT, "warm")).unwrap();
    net.run(2 * SECOND);

    let is_late = move |packet: &Packet, unasked: &[usize]| match &packet.message {
        Message::Read(_) if packet.from == Mount(reader) => {
            unasked.iter().any(|at| packet.to == Machine(*at))
        }
        Message::Reply(Reply { tag: Tag::Ordered(..), .. }) => {
            (packet.from, packet.to) == (Machine(2), Mount(reader))
        }
        _ => false,
    };
    net.rule(move |packet| if is_late(packet, &[0, 1, 3]) { Routing::Hold } else { Routing::Pass });
    let stat = Operation::Getattr { ino: file.ino };
    let first = net.begin_plain(reader, stat.clone());
    let (name, new_name, mode) = ("sub".into(), "moved".into(), RenameMode::NoReplace);
    let new_parent = if out { ROOT } else { top };
    let rename = Operation::Rename { parent: top, name, new_parent, new_name, mode, keep: false };
    net.plain(reader, rename).unwrap();
    net.run(30 * MILLI);
    net.rule(move |packet| if is_late(packet, &[0]) { Routing::Hold } else { Routing::Pass });
    net.wait(first).expect("an answer").unwrap();

    net.rule(move |packet| match packet.message {
        Message::Recall(..) if (packet.from, packet.to) == (Machine(1), Mount(reader)) => {
            Routing::Lose
        }
        _ if packet.is_between_machines() && packet.concerns(3) => Routing::Hold,
        _ if is_late(packet, &[0]) => Routing::Hold,
        _ => Routing::Pass,
    });
    (0..4).for_each(|_| net.append(other, "x"));
    // Has the program of the faulty replica act the lie.
    net.run(10 * MILLI);
    let session = net.users[reader].host.client.session().unwrap();
    net.say(Mount(reader), Machine(1), Message::Dropped(session, u64::MAX));
    net.run(100 * MILLI);
    net.append(file, "hello");

    let second = net.begin_plain(reader, stat);
    let is_cached = net.outcomes.contains_key(&second);
    net.heal();
    let Some(Ok(Response::Attributes(found))) = net.wait(second) else { panic!() };
    assert_eq!(found.size, 5, "the write had returned; from the cache: {is_cached}");
}

#[test]
fn a_change_of_its_own_client_ends_no_promise_silently() {
    stat_across_rename(true);
}

#[test]
fn control_the_rename_stays_within_the_tree() {
    stat_across_rename(false);
}
