//! Who has added each byte of a retained file, and when.

use bftfs_fs::history::{AUTHOR_RUNS_PAGE, AuthorRun, HistoryQuestion};
use bftfs_fs::{Errno, Ino, Operation, ROOT, RegisteredClient, RenameMode, Response, Rule, check};
use bftfs_fs_reference::{Occasion, Reference};
use bftfs_proto::auth::PublicKey;

use super::changes::{Changes, NAMES};
use super::rig::*;
use crate::harness::*;

const RUNS: &[u8] = &[37];

fn question(ino: Ino, snapshot: Option<u64>, skip: u64) -> Operation {
    Operation::AskHistory(HistoryQuestion::Authors { ino, snapshot, skip })
}

impl Host {
    fn runs(&mut self, ino: Ino, snapshot: Option<u64>) -> Vec<AuthorRun> {
        let (client, mut all) = (std::mem::replace(&mut self.client, ADMIN), Vec::new());
        loop {
            let answer = self.answer(&root(), question(ino, snapshot, all.len() as u64));
            let Ok(Response::Authors(runs)) = answer else { panic!("{answer:?}") };
            all.extend(&runs);
            if runs.len() < AUTHOR_RUNS_PAGE {
                self.client = client;
                return all;
            }
        }
    }

    fn spans(&mut self, ino: Ino) -> Vec<(u64, u64, bool)> {
        self.runs(ino, None).iter().map(|run| (run.start, run.end, run.is_made)).collect()
    }

    /// All files with names have the authors of the model, also in its snapshots.
    pub(super) fn compare_authors(&mut self, model: &Reference) {
        for snapshot in model.snapshots().into_iter().map(Some).chain([None]) {
            let past = snapshot.and_then(|number| model.snapshot(number));
            let model = past.as_ref().unwrap_or(model);
            for ino in model.inos(|_| true) {
                let file = bftfs_fs::inspect(&self.tree, snapshot, &Operation::Getattr { ino });
                if attributes(file).nlink > 0 {
                    let found = self.runs(ino, snapshot).into_iter();
                    let found = found
                        .map(|it| ((it.start, it.is_made, it.client.0, it.uid, it.time), it.end));
                    assert_eq!(Vec::from_iter(found), model.authors(ino), "{ino} in {snapshot:?}");
                }
            }
        }
    }
}

#[test]
fn authors_are_those_of_the_model_beside_graces_holds_and_snapshots() {
    for mut rng in seeds(8) {
        let (mut host, mut model) = (unchecked(), Reference::new(CAPACITY, 1 << 20, 0o777));
        for step in 0..400 {
            let mut changes = Changes::new(&mut rng, &host.tree, &[]);
            let (any, parent) = (changes.any(), changes.directory());
            let name = rng.choice(NAMES).unwrap();
            let operation = match rng.u8(..60) {
                _ if step == 0 => retain_with(0, false, 200),
                0 => take(name, DAY),
                1 => remove(&[rng.choice(model.snapshots()).unwrap_or(1)]),
                2 => hold(&format!("a/{name}")),
                3..6 => release(&format!("a/{name}")),
                9 => close(&format!("a/{name}")),
                6..9 => mkdir(parent, name, 0o777),
                _ => any,
            };
            if let Operation::Mkdir { parent: ROOT, .. }
            | Operation::Rmdir { parent: ROOT, .. }
            | Operation::Create { parent: ROOT, .. } = operation
            {
                continue;
            }
            host.time += rng.u64(..4) * SECOND_NANOS;
            host.client = if rng.u8(..10) == 0 { DEPUTY } else { ADMIN };
            let who = &if rng.u8(..6) == 0 { user(1, 1, &[]) } else { root() };
            let found = host.call(who, operation.clone());
            model.set_client(host.client.0);
            let at = Occasion { who, session: host.session.0, now: host.now() };
            assert_eq!(found, model.perform(at, &operation), "{operation:?}");
            if step % 8 == 0 {
                host.compare_authors(&model);
            }
        }
        assert_eq!(check(&host.tree), []);
    }
}

#[test]
fn runs_begin_with_level_4_and_anew_with_each_key_and_minute() {
    let mut host = host_at(3);
    let top = host.retain("a");
    let log = host.ino(create(top, "log", 0o644));
    host.must(write(log, 0, "old"));
    assert!(!host.has_keys(RUNS));
    host.report_level(4);
    host.must(write(log, 3, "a"));
    let key = (2..).map(|byte| PublicKey([byte; 32])).find(PublicKey::is_sound);
    let record = RegisteredClient { name: "east".into(), key, rule: Some(Rule::default()) };
    host.order_as(ADMIN, &Operation::SetClient { client: host.client, record });
    for (offset, secs) in [(4, 59), (5, 1), (6, 0)] {
        host.must(write(log, offset, "b"));
        host.wait(secs);
    }
    host.begin_anew();
    assert_eq!(host.spans(log), [(3, 4, false), (4, 6, false), (6, 7, false)]);
    assert!(host.runs(log, None).iter().map(|run| run.key).eq([None, key, key]));
    host.refuses([question(log, None, 0)]);
    host.order_as(ADMIN, &capacity(CAPACITY, 0));
    assert_eq!(host.by(GUEST, truncate(log, 8)), Err(Errno::ENOSPC));
}

#[test]
fn only_its_session_writes_a_file_that_is_linked_later() {
    let mut host = host();
    let top = host.retain("a");
    let file = host.tmpfile(top, 0o666);
    host.must(write(file, 0, "true"));
    host.session.0 += 1;
    host.refuses([write(file, 4, "forged"), scatter(file, 0..1, 1), truncate(file, 1)]);
    host.session.0 -= 1;
    host.must(link(file, top, "f"));
    host.must(write(file, 4, "more"));
    assert_eq!(host.spans(file), [(0, 4, true), (4, 8, false)]);
}

#[test]
fn many_runs_are_replaced_at_once_stay_in_snapshots_and_go_with_their_file() {
    let mut host = unchecked();
    let top = host.retain_with(false, DAY);
    let [directory, held] = ["d", "held"].map(|name| host.ino(mkdir(top, name, 0o777)));
    let file = host.ino(create(directory, "f", 0o644));
    for offset in 0..1100 {
        host.time += 60 * SECOND_NANOS;
        host.must(write(file, offset, "x"));
    }
    let (before, snapshot) = (host.runs(file, None), host.take());
    assert_eq!(before.len(), 1101);
    host.order_as(ADMIN, &hold("a/held"));
    host.must(rename((top, "d"), (held, "d"), RenameMode::Replace));
    assert_eq!(host.runs(file, None)[0].time, host.now());
    host.must(write(file, 1100, "x"));
    assert_eq!(host.spans(file), [(0, 1100, true), (1100, 1101, false)]);
    host.checked = true;
    host.order_as(ADMIN, &release("a/held"));
    host.order_as(ADMIN, &erase("a/held/d/f", file));
    host.checked = false;
    host.sweep();
    assert_eq!(host.runs(file, Some(snapshot)), before);
    host.order_as(ADMIN, &remove(&[snapshot]));
    host.sweep();
    assert_eq!((host.tree.prefix(RUNS).count(), host.kept_bytes()), (2, 0));
}

/// Appends so many runs of one byte.
fn add_runs(host: &mut Host, file: Ino, offsets: std::ops::Range<u64>) {
    for offset in offsets {
        host.time += 60 * SECOND_NANOS;
        host.must(write(file, offset, "x"));
    }
}

#[test]
fn from_level_5_a_run_costs_no_more_in_a_snapshot() {
    let mut host = Host { checked: false, ..host_at(4) };
    let top = host.retain_with(false, 0);
    let log = host.ino(create(top, "log", 0o644));
    add_runs(&mut host, log, 0..1);
    let (first, snapshot) = (host.runs(log, None), host.take());
    add_runs(&mut host, log, 1..2);
    let growth = |host: &mut Host, offsets| {
        let before = host.kept_bytes();
        add_runs(host, log, offsets);
        host.kept_bytes() - before
    };
    assert_eq!(growth(&mut host, 2..12), 10 * (64 + 17));
    host.report_level(5);
    assert_eq!(growth(&mut host, 12..22), 0);
    host.order_as(ADMIN, &erase("a/log", log));
    host.sweep();
    assert_eq!((host.runs(log, Some(snapshot)), check(&host.tree)), (first, vec![]));
    host.order_as(ADMIN, &remove(&[snapshot]));
    host.sweep();
    assert_eq!((host.has_keys(RUNS), host.kept_bytes()), (false, 0));
}

/// A rewrite removes only 256 records. The first snapshot still reads the others in their places.
#[test]
fn later_runs_replace_none_that_a_snapshot_counts() {
    let mut host = unchecked();
    let top = host.retain_with(false, DAY);
    let (file, mut seen) = (host.ino(create(top, "f", 0o644)), Vec::new());
    for runs in [300, 5, 310, 320] {
        host.must(truncate(file, 0));
        seen.push((host.runs(file, None), host.take()));
        add_runs(&mut host, file, 0..runs);
        seen.push((host.runs(file, None), host.take()));
    }
    host.order_as(ADMIN, &erase("a/f", file));
    while let Some((_, newest)) = seen.last().cloned() {
        host.sweep();
        seen.iter().for_each(|(runs, at)| assert_eq!(host.runs(file, Some(*at)), *runs));
        assert_eq!(check(&host.tree), []);
        host.order_as(ADMIN, &remove(&[newest]));
        seen.pop();
    }
    host.sweep();
    assert_eq!((host.has_keys(RUNS), host.kept_bytes()), (false, 0));
}

#[test]
fn the_check_finds_a_missing_moved_or_stray_run() {
    let mut host = host();
    let top = host.retain("a");
    let log = host.ino(create(top, "log", 0o644));
    host.must(write(log, 0, "a"));
    host.order_as(GUEST, &write(log, 1, "b"));
    assert_eq!(host.tree.prefix(RUNS).count(), 3);
    for (key, record) in host.tree.prefix(RUNS) {
        let mut trees = [(); 3].map(|()| host.tree.clone());
        trees[0].remove(key);
        trees[1].update(key, |record| record[1] += 1);
        trees[2]
            .insert(&[&key[..8], &[1], &key[9..]].concat(), record.try_read().unwrap().to_vec());
        trees.iter().for_each(|tree| assert_ne!(check(tree), [], "{key:02x?}"));
    }
}
