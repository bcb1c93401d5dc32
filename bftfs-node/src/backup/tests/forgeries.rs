//! What the keeper of the backups can do to them.

use bftfs_proto::members::FORMER_KEYS_MAX;

use super::*;
use crate::certified::Unproven;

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
    assert_eq!(files.len(), 3, "the lock, a pack and the backup");
    for (path, whole) in files.iter().filter(|(_, whole)| !whole.is_empty()) {
        let flipped = (0..whole.len()).map(|at| {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            bytes
        });
        let resized =
            [whole[1..].to_vec(), [whole, &[0][..]].concat(), [&[0], &whole[..]].concat()];
        for (number, bytes) in resized.into_iter().chain(flipped).enumerate() {
            fs::write(path, bytes).unwrap();
            assert!(world.verify(&world.backups()).backups[0].error.is_some(), "{number}");
            if number % 199 < 3 {
                assert!(world.restore(&world.first, true).is_err(), "{number} of {path:?}");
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
        take(&world.open(&world.backups()), &forged, &world.pin().index(), false).unwrap();
        let said = world.restore(&world.first, true).unwrap_err();
        assert!(said.contains("is not signed by a quorum"), "{said}");
        let found = world.verify(&world.backups());
        assert!(found.damages.is_empty() && found.backups[1].error.is_some(), "{found:?}");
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
