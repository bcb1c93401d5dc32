use super::*;

fn caught(count: u64) -> Caught {
    [("replica 2".to_owned(), [("Mac".to_owned(), count)].into())].into()
}

#[test]
fn counts_of_several_runs_add_up() {
    let mut seen = Sightings::new();
    add(&mut seen, &Caught::new(), &caught(2), 100);
    add(&mut seen, &caught(2), &caught(3), 200);
    add(&mut seen, &caught(3), &caught(3), 300);
    // After a restart, counting begins at 0.
    add(&mut seen, &Caught::new(), &caught(1), 400);
    let sighting = Sighting { times: 4, first: 100, last: 400 };
    assert_eq!(seen["replica 2"]["Mac"], sighting);
}

#[test]
fn what_was_kept_is_found_again_and_a_damaged_file_is_no_obstacle() {
    let data = tempfile::tempdir().expect("a directory");
    let directory = data.path().join(DIRECTORY);
    assert_eq!(Witness::open(data.path(), Digest::ZERO).proofs().len(), 0);
    let mut seen = Sightings::new();
    add(&mut seen, &Caught::new(), &caught(2), 100);
    save(&directory, SEEN, &serde_json::to_vec(&seen).expect("JSON")).expect("written");
    save(&directory, "replica-2-state", b"?").expect("written");
    let witness = Witness::open(data.path(), Digest::ZERO);
    assert_eq!((&witness.seen, witness.proofs.len()), (&seen, 1));
    save(&directory, SEEN, b"{").expect("written");
    assert_eq!(Witness::open(data.path(), Digest::ZERO).seen, Sightings::new());
}

#[tokio::test]
async fn a_successor_is_not_accused_of_what_its_predecessor_did() {
    let data = tempfile::tempdir().expect("a directory");
    let mut witness = Witness::open(data.path(), Digest::ZERO);
    add(&mut witness.seen, &Caught::new(), &caught(2), 100);
    witness.part_with(ReplicaId(1), 6);
    witness.part_with(ReplicaId(2), 7);
    assert_eq!(witness.seen.keys().collect::<Vec<_>>(), ["former replica 2, until change 7"]);
}
