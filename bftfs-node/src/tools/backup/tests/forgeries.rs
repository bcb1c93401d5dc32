//! What the keeper of the backups can do to them.

use std::process::ExitCode;

use bftfs_node_server::certified::Unproven;
use bftfs_proto::members::FORMER_KEYS_MAX;
use bftfs_state::value_digest;
use clap::Parser;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::*;
use crate::tools::backup::{Backup, run};

fn with_backup() -> World {
    let mut world = World::new();
    world.write(0, 600);
    world.write(1, 8);
    world.refresh();
    world.back_up();
    world
}

#[test]
fn one_changed_byte_is_found_wherever_it_is() {
    let world = with_backup();
    let files = record::files(&world.backups());
    assert_eq!(
        files.len(),
        9,
        "the lock, and two files for the backup and for each of three packs"
    );
    for (path, whole) in files.iter().filter(|(_, whole)| !whole.is_empty()) {
        let flipped = (0..whole.len()).map(|at| {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            bytes
        });
        let resized =
            [whole[1..].to_vec(), [whole, &[0][..]].concat(), [&[0], &whole[..]].concat()];
        let list_at = world.contents().contains(path).then(|| whole.len() - 36 - 4);
        for (number, bytes) in resized.into_iter().chain(flipped).enumerate() {
            fs::write(path, bytes).unwrap();
            // Only a change in contents costs a block.
            let is_whole = list_at.is_none_or(|at| matches!(number, 1 | 2) || number >= 3 + at);
            let found = world.verify(&world.backups());
            assert!(!found.is_intact(), "{number}");
            assert_eq!(found.backups[0].error.is_none(), is_whole, "{number}");
            if number % 199 < 3 {
                let restored = world.restore(&world.first, true);
                assert_eq!(restored.is_ok(), is_whole, "{number} of {path:?}");
            }
        }
        fs::write(path, whole).unwrap();
    }
    world.restore(&world.first, false).unwrap();
}

/// The keeper changes a file, and makes all digests, hashes and names fit.
#[test]
fn a_changed_file_with_new_hashes_is_refused() {
    let mut world = with_backup();
    let signed = world.checkpoint();
    world.write(1, 8);
    let service = world.checkpoint().root.service;
    let root = StateRoot { service, ..signed.root };
    let mut forged = Certified { root, ..signed };
    for renames_state in [false, true] {
        let state = forged.digest();
        forged
            .certificate
            .iter_mut()
            .filter(|_| renames_state)
            .for_each(|claim| claim.state = state);
        take(&world.open(&world.backups()), &forged, &world.reader(), None, Share::NONE).unwrap();
        let said = world.restore(&world.first, true).unwrap_err();
        assert!(said.contains("is not signed by a quorum"), "{said}");
        let found = world.verify(&world.backups());
        assert!(found.damages.is_empty() && found.backups[1].error.is_some(), "{found:?}");
    }
}

/// An empty block is valid, and begins where the next one does.
#[test]
fn an_empty_block_hides_no_altered_one() {
    let mut world = World::new();
    (0..30).for_each(|block| world.write(block, BLOCK));
    world.back_up();
    let (dir, empty) = (world.open(&world.backups()), value_digest(&[]));
    let (packs, mut writer) = (dir.packs(Purpose::Read).unwrap(), dir.writer());
    let lists = (0..packs.all.len()).flat_map(|pack| packs.list(pack).unwrap());
    let places: std::collections::BTreeSet<_> = lists.collect();
    let last = places.iter().rfind(|place| place.len as usize == BLOCK).unwrap();
    assert!(last.digest > empty);
    for place in &places {
        let mut bytes = packs.read_at(place).unwrap().to_vec();
        if place == last {
            writer.add(Kind::Contents, &empty, &[]).unwrap();
            bytes[0] ^= 1;
        }
        writer.add(Kind::Contents, &place.digest, &bytes).unwrap();
    }
    writer.finish().unwrap();
    let files = packs.all.iter().flat_map(|pack| &pack.files.names);
    files.for_each(|name| packs.folder.remove(name).unwrap());
    let found = verify(&dir, &world.first, None).unwrap();
    assert!(found.damages.len() == 1 && found.backups[0].error.is_some(), "{found:?}");
}

#[test]
fn a_named_pipe_is_not_taken_for_the_lock() {
    let world = with_backup();
    let lock = world.backups().join("lock");
    fs::remove_file(&lock).unwrap();
    mknodat(CWD, &lock, FileType::Fifo, Mode::RWXU, 0).unwrap();
    // Opening it only for reading would wait for ever.
    for access in [Access::Change, Access::Read] {
        let said = format!("{:#}", Directory::open(&world.backups(), access).unwrap_err());
        assert!(said.contains("is not a regular file"), "{said}");
    }
}

#[test]
fn an_old_backup_does_not_pass_for_a_new_one() {
    let world = with_backup();
    let (name, dir) = (world.open(&world.backups()).find(None).unwrap(), world.backups());
    fs::copy(dir.join("backups").join(&name), dir.join("backups/20990101T000000Z-9984")).unwrap();
    let said = world.restore(&world.first, true).unwrap_err();
    assert!(said.contains(&format!("it was renamed from {name}")), "{said}");
}

#[test]
fn only_a_quorum_of_the_right_keys_proves_a_backup() {
    let mut world = World::new();
    (0..3).for_each(|_| world.refresh());
    let good = world.checkpoint();
    let check = |change: &dyn Fn(&mut Certified)| {
        let mut backup = good.clone();
        change(&mut backup);
        backup.check(&world.first).map(|signed| signed.former_keys)
    };
    assert_eq!(check(&|_| {}), Ok(false));
    assert_eq!(check(&|backup| backup.certificate.clear()), Err(Unproven::Unsigned));
    assert_eq!(check(&|backup| backup.certificate.truncate(2)), Err(Unproven::Unsigned));
    let twice = |backup: &mut Certified| backup.certificate[0] = backup.certificate[1].clone();
    assert_eq!(check(&twice), Err(Unproven::Unsigned));
    assert_eq!(check(&|backup| backup.root.time.0 += 1), Err(Unproven::Unsigned));
    assert_eq!(check(&|backup| backup.chain.truncate(2)), Err(Unproven::Unsigned));
    assert_eq!(check(&|backup| drop(backup.chain.remove(1))), Err(Unproven::Step(3)));
    let own_key = |backup: &mut Certified| backup.chain[2].change.key = Some(signer(99).public());
    assert_eq!(check(&own_key), Err(Unproven::Step(3)));
    let foreign = check(&|backup| backup.cluster = Digest::ZERO);
    assert!(matches!(foreign, Err(Unproven::Foreign { .. })));
}

#[test]
fn a_backup_with_former_keys_is_restored_only_on_request() {
    let mut world = with_backup();
    // Two of the three signers still have their keys, and one of them is correct.
    world.refresh();
    world.restore(&world.file, false).unwrap();
    world.refresh();
    let said = world.restore(&world.file, false).unwrap_err();
    assert!(said.contains("--accept-former-keys"), "{said}");
    let said = world.restore(&world.file, true).unwrap().to_string();
    assert!(said.contains("replicas 0, 1, 2, with former keys"), "{said}");

    (0..4 * FORMER_KEYS_MAX).for_each(|_| world.refresh());
    let said = world.restore(&world.file, true).unwrap_err();
    assert!(said.contains("use an older cluster file"), "{said}");
    world.restore(&world.first, false).unwrap();
}

#[test]
fn forgotten_signers_are_no_damage_and_hide_none() {
    let mut world = World::new();
    (0..4).for_each(|_| world.refresh());
    world.write(0, 600);
    world.back_up();
    let mut forged = world.checkpoint();
    forged.root.time.0 += 1;
    (0..4 * FORMER_KEYS_MAX).for_each(|_| world.refresh());
    let check = || verify(&world.open(&world.backups()), &world.file, None).unwrap();
    let found = check();
    assert!(!found.is_damaged() && !found.is_intact(), "{found:?}");
    assert!(found.backups[0].unchecked.as_ref().unwrap().contains("older cluster file"));
    assert_eq!(forged.check(&world.file), Err(Unproven::Unsigned));
    flip(&world.contents()[0], 0);
    assert!(check().backups[0].error.is_some());

    // The file knows the keys of this time.
    let mut recent = world.checkpoint();
    recent.certificate[0].replica = ReplicaId(3);
    assert_eq!(recent.check(&world.file), Err(Unproven::Unsigned));
}

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    backup: Backup,
}

#[test]
fn an_earlier_file_proves_the_oldest_monthly_backup_after_weekly_rounds() {
    let (mut world, mut files) = (World::new(), Vec::new());
    for week in 0..60 {
        (0..4).for_each(|_| world.refresh());
        world.time += 6 * DAY;
        if week % 4 == 3 {
            world.write(0, 600);
            world.back_up();
        } else {
            world.time += DAY;
        }
        files.push(world.file.clone());
    }
    let (dir, path) = (world.backups(), world.dir.path().join("trusted.toml"));
    let command = |words: &[&str]| {
        run(&Line::parse_from([&["backup"], words, &[dir.to_str().unwrap()]].concat()).backup)
    };
    let check = |file: &ClusterFile| {
        fs::write(&path, file.to_toml()).unwrap();
        command(&["verify", "--signed-by", path.to_str().unwrap()]).map_err(|why| why.to_string())
    };
    assert_eq!(command(&["prune", "--keep-monthly", "12"]).unwrap(), ExitCode::SUCCESS);
    assert!(check(&world.file).unwrap_err().starts_with("no damage was found"));
    let found = verify(&world.open(&dir), &world.file, None).unwrap();
    let (oldest, why) = (&found.backups[0].name, found.backups[0].unchecked.as_ref().unwrap());
    assert!(found.backups.len() == 12 && !found.is_damaged(), "{found:?}");
    assert!(why.contains("unproven") && why.contains("--signed-by"), "{why}");

    let restore = |file| world.restore_from(world.open(&dir), Some(oldest.clone()), file, false);
    assert!(restore(&world.file).unwrap_err().contains("unproven"));
    // Any file from before the backup will do.
    for earlier in [&world.first, &files[2]] {
        assert_eq!(check(earlier), Ok(ExitCode::SUCCESS));
        restore(earlier).unwrap();
    }
}

#[test]
fn verify_accepts_former_keys_only_on_request() {
    let mut world = with_backup();
    (0..4).for_each(|_| world.refresh());
    let (dir, file) = (world.backups(), world.dir.path().join("present.toml"));
    fs::write(&file, world.file.to_toml()).unwrap();
    let line = ["backup", "verify", dir.to_str().unwrap(), "--signed-by", file.to_str().unwrap()];
    let check = |more: &[&str]| run(&Line::parse_from([&line, more].concat()).backup);
    let said = check(&[]).unwrap_err().to_string();
    assert!(said.contains("--accept-former-keys"), "{said}");
    assert_eq!(check(&["--accept-former-keys"]).unwrap(), ExitCode::SUCCESS);
}

#[test]
fn an_altered_backup_does_not_spoil_the_next_one() {
    let mut world = World::new();
    (0..5).for_each(|_| world.refresh());
    let (mut earlier, file) = (world.checkpoint(), world.file.clone());
    (0..5).for_each(|_| world.refresh());
    let whole = world.checkpoint();
    earlier.chain[1].generation = 99;
    let mut backup = Certified { chain: whole.chain[4..].to_vec(), ..whole.clone() };
    backup.inherit_chain(&earlier);
    assert_eq!(backup.check(&file).map(drop), Ok(()));
    assert_eq!(backup.chain, whole.chain[2..]);
}

#[test]
fn backups_keep_the_changes_that_replicas_forget() {
    let mut world = World::new();
    (0..5).for_each(|_| world.refresh());
    let earlier = world.checkpoint();
    (0..5).for_each(|_| world.refresh());
    let whole = world.checkpoint();
    for (forgotten, is_bridged) in [(3, true), (5, true), (6, false)] {
        let mut backup = Certified { chain: whole.chain[forgotten..].to_vec(), ..whole.clone() };
        let too_old = Unproven::TooOld { known: 0, first: forgotten as u64 };
        assert_eq!(backup.check(&world.first), Err(too_old));
        assert!(backup.check(&world.file).is_ok());
        backup.inherit_chain(&earlier);
        assert_eq!(backup == whole, is_bridged);
    }
}
