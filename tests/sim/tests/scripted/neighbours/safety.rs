//! Dry runs, transfers that skip blocks, and the closing of unused sessions.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{
    Allocation, Errno, FileSystem, Ino, LEVEL, LockKind, Operation, ROOT, Response, SetAttributes,
    Touch,
};
use bftfs_proto::Tree;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bftfs_state::value_digest;
use bftfs_state_memory::Memory;
use fastrand::Rng;

use super::scene::write;

fn random(dice: &mut Rng) -> Operation {
    let mut place = || {
        let base =
            [0, 0, 0, 1 << 15, 1 << 16, 1 << 32, (1 << 63) - 9, u64::MAX - 9][dice.usize(..8)];
        base.wrapping_add([0, 8, 9, 5000][dice.usize(..4)])
    };
    let (offset, target_offset, length, touch) = (place(), place(), place(), Touch::Always);
    let (ino, target, name) = (Ino(dice.u64(..6)), Ino(dice.u64(..6)), dice.u8(..4).to_string());
    let set = SetAttributes { size: Some(offset), ..SetAttributes::default() };
    match dice.u8(..20) {
        0..6 => write(ino, offset, dice.usize(..40_000)),
        6..8 => Operation::Setattr { ino, set, open: false },
        8..10 => Operation::Allocate { ino, offset, length, how: Allocation::Punch },
        10..14 => Operation::Copy { ino, offset, target, target_offset, length, touch },
        14..16 => Operation::Read { ino, offset, length: dice.u32(..) >> dice.u8(..32), touch },
        16 => Operation::ChangeHistory(HistoryChange::Take { name, keep_secs: 60 }),
        _ => {
            let (parent, name, exclusive, truncate) = (ROOT, name.into(), false, dice.bool());
            Operation::Create { parent, name, mode: 0o644, exclusive, mask: 6, truncate }
        }
    }
}

/// The control is a twin without dry runs. The quota is small, and a dry run ignores it.
fn dry_runs(seeds: u64) {
    let service = FileSystem { administrators: vec![ClientId(1)], ..FileSystem::new(1 << 20, 99) };
    let at = |k| Context { client: ClientId(1), session: SessionId(1), time: Wall(k), seq: Seq(k) };
    let mut misses = 0;
    for seed in 0..seeds {
        let (dice, blocks) = (&mut Rng::with_seed(seed), Memory::new());
        let mut twins = [Tree::over(blocks.clone()), Tree::new()];
        for tree in &mut twins {
            tree.keep_in_memory(service.resident()).unwrap();
            service.genesis(tree);
            service.begin_at_level(tree, LEVEL);
        }
        for k in 1..=400 {
            let operation = encode(random(dice));
            let away: Vec<_> = twins[0].prefix(&[]).filter_map(|(_, it)| it.away()).collect();
            away.iter().for_each(|it| blocks.chill(*it));
            let mut copy = twins[0].clone();
            service.dry_run(&mut copy, &at(k), &operation);
            misses += u64::from(!copy.all_missed().is_empty());
            drop(copy);
            away.iter().for_each(|it| blocks.end_read(it, true));
            let [tried, plain] = twins.each_mut().map(|tree| {
                let answer = service.execute(tree, &at(k), &operation, &mut Vec::new());
                (answer, tree.has_missed(), tree.seal().root)
            });
            assert!(tried == plain, "seed {seed}, operation {k}");
        }
    }
    assert!(misses > 10 * seeds, "the setup: {misses}");
}

#[test]
fn a_dry_run_with_extreme_numbers_leaves_nothing_behind() {
    dry_runs(2);
}

/// Replica 3 fetches a state. Replica 0 has lost a block of it, and replica 2 is slow to send it.
/// Replica 1 sends none, and perhaps `lies` that it has lost it. It then stops, and a part of the
/// block is overwritten. Returns whether the transfer went on without the block.
fn skips_block(lies: bool) -> bool {
    let net = &mut Net::new(4);
    let mount = net.default_mount(1);
    let (ino, digest) = (net.make_file(mount, ROOT, "file"), value_digest(&[7; 5000]));
    net.run(SECOND);
    net.lose(|it| it.concerns(3));
    net.call(mount, write(ino, 0, 5000)).unwrap();
    net.order_to(mount, 384);
    net.hosts[0].blocks.damage(digest);
    net.lose(move |it| matches!(it.message, Message::Data(Data::Block(of, _)) if of == digest));
    for _ in 0..50 {
        lies.then(|| net.say(Machine(1), Machine(3), Message::Data(Data::Lost(digest))));
        net.run(100 * MILLI);
    }
    let has_skipped = net.hosts[3].transfers == 1;
    net.hosts[1].runs = false;
    net.heal();
    net.call(mount, Operation::Write { ino, offset: 1, append: false, data: "x".into() }).unwrap();
    let read = net.call(mount, Operation::Read { ino, offset: 0, length: 3, touch: Touch::Never });
    assert!(read == Ok(Response::Data(vec![7, b'x', 7].into())));
    net.order_to(mount, 512);
    assert_eq!(net.hosts[3].replica.stable(), Seq(512), "{}", net.summary());
    has_skipped
}

#[test]
fn a_block_that_was_skipped_for_a_lie_changes_no_result() {
    assert!(skips_block(true));
}

#[test]
fn control_nobody_lies_about_the_block() {
    assert!(!skips_block(false));
}

/// A mount has a lock when all links fail, and its own comes back later than the others. Takes the
/// seconds of the outage, of that delay, and until another mount is refused the lock. Returns
/// whether the mount is still in its session.
fn session_survives([outage, delay, calm]: [u64; 3]) -> bool {
    let net = &mut Net::new(4);
    let (holder, rival) = (net.default_mount(1), net.default_mount(2));
    let (own, same) = (net.open(holder, ROOT, "lock"), net.open(rival, ROOT, "lock"));
    net.lock(own, LockKind::Write).unwrap();
    let session = net.users[holder].host.client.session();
    net.run(29 * SECOND);
    net.lose(|_| true);
    net.run(outage * SECOND);
    net.lose(move |it| [it.from, it.to].contains(&Mount(holder)));
    net.run(delay * SECOND);
    net.heal();
    net.run(calm * SECOND);
    assert_eq!(net.lock(same, LockKind::Write), Err(Errno::EAGAIN));
    net.users[holder].host.client.session() == session
}

/// An unused session is closed within 150 s.
#[test]
fn an_outage_closes_no_session() {
    assert!(session_survives([150, 40, 5]));
}

#[test]
fn control_a_mount_that_stays_away_reclaims_its_lock_in_another_session() {
    assert!(!session_survives([150, 120, 5]));
}

mod long {
    use super::*;

    #[test]
    fn many_dry_runs_leave_nothing_behind() {
        dry_runs(50);
    }

    #[test]
    fn an_outage_of_ten_minutes_closes_no_session() {
        assert!(session_survives([600, 40, 120]));
    }
}
