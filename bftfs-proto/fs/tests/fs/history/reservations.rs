//! Reserved room is both a guarantee and a limit.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::history::{
    BALANCE_MAX, Balance, HistoryChange, RESERVATIONS_MAX, history, reservations,
};
use bftfs_fs::{
    Call, Errno, Ino, Operation, ROOT, Response, agreed_capacity, check, wanted_delegations,
};
use bftfs_fs_reference::{Occasion, Reference};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::ClientId;
use fastrand::Rng;

use super::changes::{Changes, NAMES, walk};
use super::rig::*;
use crate::harness::*;

/// The client of [`Host::order`].
const PAYER: ClientId = ClientId(1);
const RESERVED: &[u8] = &[38];
const AMPLE: [i64; 3] = [16 << 20, 500, 1 << 20];

fn reserve(client: impl Into<Option<ClientId>>, parts: impl Into<Option<[i64; 3]>>) -> Operation {
    let balance =
        parts.into().map(|[bytes, inodes, memory_bytes]| Balance { bytes, inodes, memory_bytes });
    Operation::ChangeHistory(HistoryChange::Reserve {
        name: name("a"),
        client: client.into(),
        balance,
    })
}

fn bounds([bytes, inodes, memory_bytes]: [Option<u64>; 3]) -> Operation {
    Operation::SetCapacity { bytes, inodes, memory_bytes }
}

fn append(ino: Ino, bytes: usize) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: vec![1; bytes].into() }
}

impl Host {
    fn left(&self, client: ClientId) -> [i64; 3] {
        reservations(&self.tree).iter().find(|it| it.client == Some(client)).unwrap().left.parts()
    }
}

/// The retained directory with a grace, and a log in it.
fn with_log(parts: [i64; 3]) -> (Host, Ino, Ino) {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let log = host.ino(create(top, "log", 0o644));
    host.order_as(ADMIN, &reserve(PAYER, parts));
    (host, top, log)
}

#[test]
fn balances_and_refusals_are_those_of_the_model() {
    let mut refused = BTreeSet::new();
    for mut rng in seeds(8) {
        let (mut host, mut model) = (unchecked(), Reference::new(100_000, 24, 0o777));
        host.order_as(ADMIN, &bounds([Some(100_000), Some(24), None]));
        for step in 0..300 {
            let whose = rng.choice([None, Some(PAYER), Some(GUEST)]).unwrap();
            let parts = [rng.choice([-1, 0, 900, 40_000]).unwrap(), rng.i64(0..8), 1 << 20];
            let (client, operation) = match rng.u8(..30) {
                _ if step % 50 == 0 => (ADMIN, retain_with(0, false, HOUR)),
                0..3 => (ADMIN, reserve(whose, parts)),
                3 => (ADMIN, reserve(whose, None)),
                4 | 5 => (whose.unwrap_or(ADMIN), Operation::Statfs),
                _ => (whose.unwrap_or(PAYER), Changes::new(&mut rng, &host.tree, &[]).any()),
            };
            let found = host.by(client, operation.clone());
            let at = Occasion { who: &root(), session: host.session.0, now: host.now() };
            model.set_client(client.0);
            assert_eq!(found, model.perform(at, &operation), "{operation:?} of {client}");
            refused.extend((found == Err(Errno::ENOSPC)).then_some(client));
            let left = reservations(&host.tree).into_iter().map(|it| {
                let [bytes, inodes, _] = it.left.parts().map(i64::cast_unsigned);
                ((it.top.0, it.client.map(|id| id.0)), (bytes, inodes))
            });
            assert_eq!(&BTreeMap::from_iter(left), model.reservations(), "{operation:?}");
        }
        assert_eq!(check(&host.tree), []);
    }
    assert_eq!(refused, [PAYER, GUEST, ADMIN].into());
}

#[test]
fn statfs_shows_a_confined_client_its_balance_from_level_5() {
    let room = |host: &mut Host, client| {
        let ordered = host.by(client, Operation::Statfs);
        let before = std::mem::replace(&mut host.client, client);
        assert_eq!(host.answer(&root(), Operation::Statfs), ordered);
        host.client = before;
        let Ok(Response::Statistics(it)) = ordered else { panic!("{ordered:?}") };
        [it.capacity_bytes, it.capacity_bytes - it.used_bytes, it.capacity_inodes - it.used_inodes]
    };
    for level in [4, 5] {
        let mut host = host_at(level);
        let top = host.retain_with(false, HOUR);
        let log = host.ino(create(top, "log", 0o666));
        host.order_as(ADMIN, &confine(top));
        let (whole, counted) = (room(&mut host, GUEST), bftfs_fs::statistics(&host.tree));
        host.order_as(ADMIN, &reserve(GUEST, [5000, 7, 1 << 20]));
        assert_eq!(bftfs_fs::statistics(&host.tree), counted);
        if level == 4 {
            assert_eq!([GUEST, PAYER].map(|it| room(&mut host, it)), [whole; 2]);
            continue;
        }
        host.by(GUEST, append(log, 1000)).unwrap();
        assert_eq!(room(&mut host, GUEST), [5000, 4000, 7]);
        assert_eq!(room(&mut host, PAYER), [whole[0], whole[1] - 5000, whole[2] - 7]);
        // Without memory it can store nothing.
        host.order_as(ADMIN, &reserve(GUEST, [5000, 7, 0]));
        assert_eq!(room(&mut host, GUEST), [5000, 0, 0]);
        // A shared reservation is room only for those who reach it.
        host.order_as(ADMIN, &reserve(GUEST, None));
        let home = host.ino(mkdir(ROOT, "home", 0o777));
        let [all, bytes, inodes] = room(&mut host, PAYER);
        host.order_as(ADMIN, &reserve(None, [5000, 7, 1 << 20]));
        for (subtree, free) in
            [(home, [all, bytes - 5000, inodes - 7]), (ROOT, [all, bytes, inodes])]
        {
            host.order_as(ADMIN, &confine(subtree));
            assert_eq!(room(&mut host, GUEST), free);
        }
    }
}

/// Fills or empties a bound, or changes the snapshots, holds or the other reservation.
fn disturbance(host: &Host, rng: &mut Rng, theirs: Ino) -> Operation {
    let name = rng.choice(NAMES).unwrap();
    let file = walk(&host.tree, theirs).get(&(theirs, name.into())).map_or(ROOT, |it| it.ino);
    match rng.u8(..12) {
        0 | 1 => bounds([(); 3].map(|()| rng.bool().then_some(0))),
        2 => capacity(CAPACITY, CAPACITY),
        3 | 4 => take(name, DAY),
        5 => remove(&[rng.choice(host.snapshots()).unwrap_or(1)]),
        6 => hold("a/theirs"),
        7 | 8 => release("a/theirs"),
        9 => erase(&format!("a/theirs/{name}"), file),
        _ => reserve(None, rng.bool().then(|| [rng.i64(0..50_000), 3, rng.i64(0..2000)])),
    }
}

#[test]
fn neither_a_payer_nor_a_holder_is_refused_whatever_others_store() {
    let mut seen = BTreeSet::new();
    for mut rng in seeds(6) {
        let (mut host, top, log) = with_log(AMPLE);
        host.checked = false;
        let [theirs, home] = [top, ROOT].map(|it| host.ino(mkdir(it, "theirs", 0o777)));
        let held = host.ino(create(home, "f", 0o644));
        host.order_as(ADMIN, &confine(theirs));
        host.must(redelegate(home));
        for step in 0..100 {
            let (before, disturbance) = (host.left(PAYER), disturbance(&host, &mut rng, theirs));
            let is_erased =
                matches!(disturbance, Operation::ChangeHistory(HistoryChange::Erase { .. }));
            seen.extend((host.by(ADMIN, disturbance).is_ok() && is_erased).then_some("erased"));
            for _ in 0..6 {
                let any = Changes::new(&mut rng, &host.tree, &[]).any();
                seen.extend((host.by(GUEST, any) == Err(Errno::ENOSPC)).then_some("full"));
            }
            let mut change = |parent, file| match rng.u8(..20) {
                0 => symlink(parent, &step.to_string(), "target"),
                1..4 => setxattr(file, "user.a", step.to_string()),
                4..6 => truncate(file, rng.u64(..2 * BLOCK)),
                _ => append(file, rng.usize(1..9000)),
            };
            assert!(host.log(change(home, held)));
            assert_eq!(host.left(PAYER), before);
            host.must(change(top, log));
            seen.extend((history(&host.tree).bytes > BLOCK).then_some("kept"));
        }
        assert_eq!(check(&host.tree), []);
    }
    assert_eq!(seen, ["erased", "full", "kept"].into());
}

#[test]
fn each_part_is_kept_from_others_and_ends_for_its_client() {
    for (part, amount) in [(0, 700), (1, 10), (2, 3000)] {
        let (mut parts, mut bound) = (AMPLE, [None; 3]);
        (parts[part], bound[part]) = (amount, Some(0));
        let (mut host, top, _) = with_log(parts);
        host.order_as(ADMIN, &bounds(bound));
        assert_eq!(host.by(GUEST, create(top, "f", 0o644)), Err(Errno::ENOSPC));
        assert_eq!(host.order(create(ROOT, "f", 0o644)), Err(Errno::ENOSPC));
        assert_eq!(host.by(ADMIN, reserve(GUEST, [1; 3])), Err(Errno::ENOSPC));
        host.must(create(top, "f", 0o644));
        host.order_as(ADMIN, &capacity(CAPACITY, u64::MAX));
        let made = (0..99).take_while(|at| host.order(create(top, &at.to_string(), 0o644)).is_ok());
        let (made, left) = (i64::try_from(made.count()).unwrap(), host.left(PAYER)[part]);
        assert!(left.abs() < amount / made, "{left} is left after {made} files");
        host.must(unlink(top, "f"));
        assert_eq!(host.order(create(top, "f", 0o644)), Err(Errno::ENOSPC));
    }
}

#[test]
fn temporary_files_and_copies_for_snapshots_are_paid_for_and_a_debt_stays() {
    let (mut host, top, log) = with_log([30_000, 9, 9000]);
    let temporary = host.tmpfile(top, 0o644);
    host.must(append(temporary, 1000));
    host.must(append(log, 20_000));
    assert_eq!(host.left(PAYER)[..2], [9000, 8]);
    host.take();
    host.must(append(log, 1));
    assert_eq!(host.left(PAYER)[0], 8999 - host.kept_bytes().cast_signed());
    assert_eq!(host.order(truncate(log, 0)), Err(Errno::ENOSPC));

    host.order_as(ADMIN, &confine(top));
    host.order_as(ADMIN, &reserve(None, [1000, 9, 9000]));
    host.client = GUEST;
    let directory = host.ino(mkdir(ROOT, "d", 0o777));
    let temporary = host.tmpfile(directory, 0o644);
    host.must(rmdir(ROOT, "d"));
    assert_eq!(host.order(append(temporary, 1000)), Err(Errno::ENOSPC));
}

#[test]
fn garbage_neither_costs_nor_refunds_anything() {
    let (mut host, _, log) = with_log(AMPLE);
    host.checked = false;
    host.must(truncate(log, 900 * BLOCK));
    host.must(scatter(log, 0..900, 1));
    host.take();
    host.must(chmod(log, 0o600));
    let before = host.left(PAYER)[0];
    host.must(truncate(log, 0));
    assert!(host.has_keys(GARBAGE));
    host.must(chmod(log, 0o644));
    assert_eq!(host.left(PAYER)[0], before);
}

#[test]
fn a_dry_run_reaches_the_blocks_that_only_a_reservation_has_room_for() {
    let (mut host, _, log) = with_log(AMPLE);
    host.order_as(ADMIN, &bounds([Some(0); 3]));
    let (mut copy, call) =
        (host.tree.clone(), Call { credentials: root(), operation: append(log, 7) });
    host.service.dry_run(&mut copy, &host.context(), &call.encode());
    assert_eq!(agreed_capacity(&copy).used_bytes, agreed_capacity(&host.tree).used_bytes + 7);
}

#[test]
fn reserving_needs_level_4_the_approvals_and_the_room_of_holders() {
    assert_eq!(host_at(3).by(ADMIN, reserve(None, AMPLE)), Err(Errno::EOPNOTSUPP));
    let (mut host, ..) = with_log(AMPLE);
    host.refuses([reserve(PAYER, None)]);
    for wrong in [reserve(replica(0), AMPLE), reserve(None, [0, 0, BALANCE_MAX + 1])] {
        assert_eq!(host.by(ADMIN, wrong), Err(Errno::EINVAL));
    }
    let home = host.ino(mkdir(ROOT, "home", 0o777));
    host.must(redelegate(home));
    let most = reserve(PAYER, [1000 << 20, 1, 1]);
    assert_eq!(host.by(ADMIN, most.clone()), Err(Errno::EBUSY));
    assert!(wanted_delegations(&host.tree).eq([home]));
    host.must(give_back(&[home]));
    host.checked = false;
    (2..)
        .take(RESERVATIONS_MAX - 1)
        .for_each(|id| host.order_as(ADMIN, &reserve(ClientId(id), [0; 3])));
    assert_eq!(host.by(ADMIN, reserve(None, [0; 3])), Err(Errno::ERANGE));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    assert_eq!(host.by(ADMIN, most.clone()), Ok(Response::Requested { asked: 1, needed: 2 }));
    assert_eq!(host.left(PAYER), AMPLE);
    assert_eq!(host.by(DEPUTY, most), DONE);
}

#[test]
fn they_survive_a_restore_but_not_new_ids_or_their_directory() {
    let (mut host, top, log) = with_log(AMPLE);
    host.order_as(ADMIN, &reserve(None, [1; 3]));
    host.order_as(ADMIN, &retain("a", 0));
    host.must(append(log, 1));
    for (key, _) in host.tree.prefix(RESERVED) {
        let [mut without, mut changed] = [host.tree.clone(), host.tree.clone()];
        without.remove(key);
        changed.update(key, |record| *record.last_mut().unwrap() ^= 2);
        assert!(!check(&without).is_empty() && !check(&changed).is_empty(), "{key:02x?}");
    }
    let before = reservations(&host.tree);
    host.begin_anew();
    assert_eq!(reservations(&host.tree), before);
    host.service.begin_jointly(&mut host.tree);
    assert_eq!(reservations(&host.tree), before[..1]);
    host.must(unlink(top, "log"));
    host.must(rmdir(ROOT, "a"));
    assert!(!host.has_keys(RESERVED));
}

/// The bytes and the memory that are used or reserved, once all garbage is gone.
fn taken(host: &mut Host) -> [i64; 2] {
    host.sweep();
    let (used, [bytes, _, memory_bytes]) = (agreed_capacity(&host.tree), host.left(PAYER));
    [used.used_bytes.cast_signed() + bytes, used.used_memory_bytes.cast_signed() + memory_bytes]
}

#[test]
fn a_truncation_makes_no_unpaid_copy_for_a_snapshot() {
    let (mut host, _, log) = with_log(AMPLE);
    host.checked = false;
    (0..15).for_each(|_| host.must(append(log, 1 << 20)));
    host.take();
    let [before, _] = taken(&mut host);
    assert!((0..3).any(|_| attributes(host.order(truncate(log, 6 << 20))).size == 6 << 20));
    assert_eq!(taken(&mut host)[0] - before, 0);
}
