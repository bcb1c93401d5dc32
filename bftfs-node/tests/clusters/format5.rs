//! The index and the cold packs, from 0.3.0 on. No other replica runs that could hide a fault.

use std::fs::{self, File};

use bftfs_dev::wait_until;
use bftfs_ops::OperatorCommand;

use crate::listing::list_snapshot;
use crate::{FROM_0_3_0, PATIENCE, Recorded, Running, files, reader, refusal, succeed};

#[test]
fn the_cold_packs_are_intact_and_the_only_copies() {
    for cluster in FROM_0_3_0.map(Recorded::unpack) {
        for id in [1, 2] {
            succeed(&mut cluster.node("verify", id, &format!("data/{id}")));
        }
        for object in files(&cluster.path("cold")).keys() {
            fs::remove_file(object).unwrap();
        }
        for id in [1, 2] {
            let said = refusal(&mut cluster.export(id, "archive"));
            assert!(said.contains("export it from another replica"), "{said}");
        }
    }
}

#[test]
fn the_index_finds_the_files_of_a_snapshot() {
    for cluster in FROM_0_3_0.map(Recorded::unpack) {
        let mark = cluster.path("data/0/store/index/mark");
        File::create(&mark).unwrap();
        // Live files may be delegated.
        let listing = list_snapshot(&reader(&cluster.paths(0, "data/0")), "stored");
        cluster.assert_snapshots(&listing, |line| line.starts_with("stored"));
        assert!(mark.exists(), "the index was rebuilt");
    }
}

#[test]
fn a_replica_is_scrubbed_with_its_index_and_its_cold_packs() {
    for cluster in FROM_0_3_0.map(Recorded::unpack) {
        cluster.move_to_free_ports();
        let (mark, log) = (cluster.path("data/1/store/index/mark"), cluster.path("log"));
        File::create(&mark).unwrap();
        let mut run = cluster.node("run", 1, "data/1");
        run.args(["--cold", "cold"]).stderr(File::create(&log).unwrap());
        let _alone = Running(run.spawn().unwrap());
        assert!(wait_until(PATIENCE, || cluster.ask(1, OperatorCommand::Scrub).is_some()));
        let store = || cluster.ask(1, OperatorCommand::Status).unwrap()["store"].take();
        assert!(
            wait_until(PATIENCE, || store()["scrub"]["finished"].as_u64() > Some(0)),
            "{}",
            store()
        );
        let (store, log) = (store(), fs::read_to_string(log).unwrap());
        assert!(store["damaged"] == 0 && store["cold"]["packs"].as_u64() > Some(0), "{store}");
        assert!(store["cold"]["problem"].is_null(), "{store}");
        assert!(mark.exists() && !log.contains("wrong counts"), "the index is not trusted: {log}");
    }
}
