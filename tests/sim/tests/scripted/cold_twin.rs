//! Random batches give the same answers, steps and digest on a tree in memory, and on one without
//! pages whose blocks are all cold. A batch that misses blocks runs to its end without a panic.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Allocation, FileSystem, Ino, LEVEL, Operation, ROOT, SetAttributes, Sought, Touch};
use bftfs_proto::message::Answer;
use bftfs_proto::service::{Context, Reading, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree};
use bftfs_sim::scripted::encode;
use bftfs_state_memory::Memory;
use fastrand::Rng;

fn place(rng: &mut Rng) -> u32 {
    rng.u32(0..4) * (32 << 10) + if rng.bool() { 0 } else { rng.u32(0..32 << 10) }
}

fn read(rng: &mut Rng) -> Operation {
    let (ino, offset) = (Ino(rng.u64(2..5)), place(rng).into());
    Operation::Read { ino, offset, length: place(rng), touch: Touch::Never }
}

fn random(rng: &mut Rng) -> Operation {
    let (ino, offset, length) = (Ino(rng.u64(2..5)), u64::from(place(rng)), place(rng));
    let (data, touch) = (vec![rng.u8(..); length as usize].into(), Touch::Never);
    let set = SetAttributes { size: Some(offset), ..SetAttributes::default() };
    let (target, target_offset) = (Ino(rng.u64(2..5)), place(rng).into());
    match rng.u8(0..31) / 3 {
        0..3 => Operation::Write { ino, offset, append: false, data },
        3 => Operation::WriteBack { ino, offset, runs: vec![(0, length)], data },
        4 => Operation::Setattr { ino, set, open: false },
        5 => Operation::Allocate { ino, offset, length: length.into(), how: Allocation::Punch },
        6 | 7 => Operation::Copy { ino, offset, target, target_offset, length: 50_000, touch },
        8 => Operation::Seek { ino, offset, sought: Sought::Hole },
        9 => read(rng),
        _ => {
            let name = rng.u32(..).to_string();
            Operation::ChangeHistory(HistoryChange::Take { name, keep_secs: 60 })
        }
    }
}

#[test]
fn cold_blocks_and_unloaded_pages_change_no_result() {
    let administrators = vec![ClientId(1)];
    let service = FileSystem { administrators, ..FileSystem::new(1 << 40, 1 << 30) };
    let at = |k| Context { client: ClientId(1), session: SessionId(1), time: Wall(k), seq: Seq(k) };
    let run = |tree: &mut Tree, round: u64, batch: &[Operation]| {
        let began = tree.steps();
        let all = batch.iter().zip(100 * round + 1..).map(|(operation, k)| {
            service.execute(tree, &at(k), &encode(operation.clone()), &mut Vec::new())
        });
        (all.collect::<Vec<_>>(), tree.steps() - began)
    };
    let digest = |it: Reading| Answer::Read(it.result, it.version, vec![]).digest(&Digest::ZERO);
    let mut rollbacks = 0;
    for seed in 0..40 {
        let (rng, blocks) = (&mut Rng::with_seed(seed), Memory::new());
        let (mut warm, mut cold) = (Tree::new(), Tree::paged(blocks.clone()));
        for tree in [&mut warm, &mut cold] {
            tree.keep_in_memory(service.resident()).unwrap();
            service.genesis(tree);
            service.begin_at_level(tree, LEVEL);
            let (parent, mode, exclusive, mask, truncate) = (ROOT, 0o644, true, 0, false);
            let create = |name| Operation::Create { parent, name, mode, exclusive, mask, truncate };
            run(tree, 0, &["a", "b", "c"].map(|name| create(name.into())));
        }
        for round in 1..=40 {
            let batch: Vec<_> = (0..12).map(|_| random(rng)).collect();
            let (right, before) = (run(&mut warm, round, &batch), cold.clone());
            let mut found = run(&mut cold, round, &batch);
            while cold.has_missed() {
                blocks.take_reads().iter().for_each(|digest| blocks.end_read(digest, true));
                (cold, rollbacks) = (before.clone(), rollbacks + 1);
                found = run(&mut cold, round, &batch);
            }
            assert!(found == right, "seed {seed}, batch {round}");
            assert_eq!((warm.seal().root, warm.memory()), (cold.seal().root, cold.memory()));
            cold.prefix(&[]).filter_map(|(_, it)| it.away()).for_each(|it| blocks.chill(it));
            cold.unload();
            let (read, now) = (encode(read(rng)), at(100 * round + 99));
            let vote = service.query_digest(&cold, &now, &read).map(digest);
            let whole = service.query(&warm, &now, &read).map(digest);
            assert!(cold.missed().is_some() || vote == whole, "seed {seed}, batch {round}");
        }
    }
    assert!(rollbacks > 1000, "{rollbacks}");
}
