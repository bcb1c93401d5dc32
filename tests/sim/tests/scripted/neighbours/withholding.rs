//! A client that is slow to acknowledge recalls, so that replicas withhold the replies to all.

use bftfs_fs::{Ino, Operation, ROOT, Response, Touch};
use bftfs_proto::config::CLIENT_SESSIONS_MAX;
use bftfs_proto::message::{Lease, Message, Read};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

use super::rogue::*;
use super::scene::*;

/// Without the replies of these, nobody has a quorum.
const HELD: [usize; 2] = [2, 3];

/// The faulty client has callbacks in some sessions, and changes files in another one.
struct Withholder {
    scene: Scene,
    /// Each with the file that it caches.
    holders: Vec<(Rogue, Ino)>,
    changer: Rogue,
    large: Ino,
    reads: u64,
}

impl Withholder {
    fn new(sessions: usize) -> Self {
        let mut scene = Scene::new(false);
        let net = &mut scene.net;
        let (maker, changer) = (net.mount(2), Rogue::new(net));
        let make = |net: &mut Net, name: String, bytes| {
            let (parent, name, exclusive, truncate) = (ROOT, name.into(), true, false);
            let create =
                Operation::Create { parent, name, mode: 0o666, exclusive, mask: 0, truncate };
            let Ok(Response::Attributes(file)) = net.call(maker, create) else { panic!() };
            net.call(maker, write(file.ino, 0, bytes)).unwrap();
            file.ino
        };
        let large = make(net, "large".into(), 1 << 20);
        let holders = (0..sessions).map(|k| (Rogue::new(net), make(net, k.to_string(), 1)));
        let holders: Vec<_> = holders.collect();
        // Its mounts would acknowledge the recalls.
        let mounts = changer.mount..net.users.len();
        net.lose(move |it| matches!(it.to, Mount(to) if mounts.contains(&to)));
        // The logger is between two calls.
        scene.run(50 * MILLI);
        Self { scene, holders, changer, large, reads: 0 }
    }

    fn read(&mut self, holder: usize, operation: &Operation) {
        let (holder, _) = &self.holders[holder];
        for at in HELD {
            self.reads += 1;
            let (operation, replier) =
                (encode(operation.clone()), ReplicaId(at.try_into().unwrap()));
            let read = Read { session: holder.session, number: self.reads, operation, replier };
            holder.say(&mut self.scene.net, &[at], &Message::Read(read));
        }
    }

    fn cache(&mut self, holder: usize) {
        self.read(holder, &Operation::Getattr { ino: self.holders[holder].1 });
    }

    fn change(&mut self, holder: usize) {
        let change = self.changer.next(&self.scene.net, write(self.holders[holder].1, 0, 1));
        self.changer.send(&mut self.scene.net, &ALL, &change);
        self.scene.run(10 * MILLI);
    }

    /// Asks to extend the lease with this number. With 0, gives it up for a new one.
    fn renew(&mut self, holder: usize, number: u64) {
        let ((holder, _), net) = (&self.holders[holder], &mut self.scene.net);
        let lease = Lease { number, asked: net.now().mono };
        holder.say(net, &HELD, &Message::Renew(holder.session, lease));
    }

    fn acknowledge(&mut self, holder: usize, recalls: [u64; 4]) {
        let (rogue, _) = &self.holders[holder];
        for at in HELD {
            rogue.say(&mut self.scene.net, &[at], &Message::Dropped(rogue.session, recalls[at]));
        }
        self.renew(holder, 1);
    }

    /// Fills the room for withheld replies to the last byte, with reads in all its sessions.
    fn fill(&mut self) {
        let lengths = [1 << 20; 32].into_iter().chain((0..20).rev().map(|bits| 1 << bits));
        for (length, holder) in lengths.zip((0..self.holders.len()).cycle()) {
            let (ino, touch) = (self.large, Touch::Never);
            self.read(holder, &Operation::Read { ino, offset: 0, length, touch });
        }
        // No reply is smaller than the refusal to take this for a read.
        (0..4).for_each(|_| self.read(0, &write(ROOT, 0, 1)));
    }

    /// For 1.9 s, has a new recall open. It acknowledges the one before only when that is there.
    fn overlap(&mut self, fills: bool) {
        let earlier = self.scene.recalls;
        self.renew(0, 1);
        self.cache(0);
        self.change(0);
        self.acknowledge(0, earlier);
        if fills {
            self.fill();
        }
        self.scene.run(1890 * MILLI);
    }

    /// The logger's median is that of an idle cluster, and no call took longer than a recall can.
    fn spares_the_logger(&mut self) -> bool {
        let figures = self.scene.figures();
        figures.median < 150 && figures.longest < 3000
    }
}

/// The scene must go well without the fault, and wrong with it.
#[track_caller]
fn put_back(fault: Fault, sessions: usize, goes_well: impl Fn(&mut Withholder) -> bool) {
    for fault in [None, Some(fault)] {
        FAULT.set(fault);
        let went_well = goes_well(&mut Withholder::new(sessions));
        FAULT.set(None);
        assert_eq!(went_well, fault.is_none(), "went well with {fault:?}?");
    }
}

#[test]
fn a_client_whose_recalls_overlap_loses_its_callbacks() {
    put_back(Fault::FreeRecalls, 1, |it| {
        (0..6).for_each(|_| it.overlap(false));
        it.spares_the_logger()
    });
}

/// All sessions have their callbacks before anybody waits. Then one after the other has its own
/// recalled, and never acknowledges that: it lets its lease run out, or `gives_up` the lease.
fn take_turns(gives_up: bool) {
    let sessions = CLIENT_SESSIONS_MAX - 1;
    put_back(Fault::FreeRecalls, sessions, |it| {
        (0..sessions).for_each(|holder| it.renew(holder, 0));
        (0..sessions).for_each(|holder| it.cache(holder));
        for turn in 0..6 {
            (0..sessions).for_each(|holder| it.renew(holder, 1));
            it.change(turn);
            if gives_up && turn > 0 {
                it.renew(turn - 1, 0);
            }
            it.scene.run(1900 * MILLI);
        }
        it.spares_the_logger()
    });
}

#[test]
fn sessions_that_let_their_leases_run_out_in_turn_have_one_share() {
    take_turns(false);
}

#[test]
fn sessions_that_give_up_their_leases_in_turn_have_one_share() {
    take_turns(true);
}

#[test]
fn the_sessions_of_a_client_leave_others_the_room_for_their_withheld_replies() {
    put_back(Fault::PoolWithheld, CLIENT_SESSIONS_MAX - 1, |it| {
        it.renew(0, 0);
        it.cache(0);
        it.change(0);
        it.fill();
        it.scene.run(10 * MILLI);
        let withheld = |it: &Withholder| it.scene.net.hosts[2].replica.status().promises.withheld;
        let full = withheld(it);
        it.fill();
        it.scene.run(10 * MILLI);
        assert!(full > 32 && withheld(it) == full, "its own room is full");
        it.scene.run(300 * MILLI);
        withheld(it) > full
    });
}

#[test]
fn a_client_that_fills_the_withheld_replies_can_be_revoked() {
    put_back(Fault::SilenceAll, 1, |it| {
        it.overlap(true);
        revoke(&mut it.scene.net);
        for _ in 0..4 {
            it.overlap(true);
        }
        is_revoked(&it.scene.net)
    });
}

#[test]
fn a_client_that_is_late_again_and_again_is_named_until_it_stops() {
    let it = &mut Withholder::new(1);
    let named = |it: &Withholder, at: usize| {
        let all = it.scene.net.hosts[at].replica.status().delaying_clients.into_iter();
        all.map(|client| (client.id, client.delay_ms.into_keys().collect())).collect::<Vec<_>>()
    };
    for _ in 0..4 {
        assert_eq!(named(it, 2), []);
        it.overlap(false);
        it.acknowledge(0, it.scene.recalls);
        // It waits until it has evened out.
        it.scene.net.run(14 * SECOND);
    }
    let expected = [(USER, vec!["recalls".to_owned()])];
    assert!(named(it, 2) == expected && named(it, 3) == expected && named(it, 0).is_empty());
    it.scene.net.run(60 * SECOND);
    assert_eq!(named(it, 2), []);
}
