//! Records the data of a release with the code at hand.

mod administration;
mod authors;
mod closings;
mod custody;
mod delegations;
mod files;
mod grants;
mod history;
mod level4;
mod level5;
mod level6;
mod levels;
mod lost;
mod random;
mod ranges;
mod requests;
mod reservations;
mod retention;
mod samples;
mod script;
mod seals;
mod sharing;
mod space;
mod successions;
mod terms;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use bftfs_node::tools::export::export;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::level::{LEVEL, cluster_id, joint_id_at_level};
use bftfs_proto::message::Checkpoint;
use bftfs_proto::types::{ReplicaId, Seq};
use bftfs_proto::{Digest, codec};
use bftfs_store::{data, system};

use crate::disk::put;
use crate::player::{LEVEL_1, ME, signer};
use crate::text::{Entry, hex};
use crate::{disk, encodings, stream};

pub(crate) use samples::{calls, enums};
use script::Script;

/// Bytes of a file in one line, unless they are all equal.
const LINE_BYTES: usize = 64;

/// The id of a cluster that begins at today's level.
fn id() -> Digest {
    cluster_id(LEVEL_1.0, LEVEL)
}

/// Makes the folder of a release. Refuses if there is one.
pub(crate) fn record(release: &Path) -> Result<(), String> {
    fs::create_dir(release).map_err(|error| {
        format!(
            "cannot make {}: {error}. The data of a release is never recorded again: mend the \
             code, or name a new release",
            release.display()
        )
    })?;
    let write = |name: &str, text: &str| fs::write(release.join(name), text).unwrap();
    write(encodings::FILE, &samples::samples());
    let variants = enums().into_iter();
    let variants = variants.map(|(head, expected)| Entry { head, expected, ..Entry::default() });
    write(encodings::VARIANTS_FILE, &lines(variants));
    write(stream::FILE, &stream());
    write(disk::CLUSTER_FILE, &cluster_file());

    let place = tempfile::tempdir().unwrap();
    make_files(release, place.path());
    let files = disk::files(place.path()).into_iter();
    write(disk::FILE, &lines(files.map(|(path, bytes)| file(&path, &bytes))));
    let expected = disk::find(release, place.path());
    let found = Entry { head: disk::FILE.to_owned(), expected, ..Entry::default() };
    write(disk::FOUND_FILE, &lines([found]));
    Ok(())
}

fn lines(entries: impl IntoIterator<Item = Entry>) -> String {
    let mut text = String::new();
    entries.into_iter().for_each(|entry| entry.write(&mut text));
    text
}

fn stream() -> String {
    let mut script = Script::new();
    script.first_scene("files", (id(), 1), files::everyday);
    script.scene("contents", files::contents);
    script.scene("access control lists", files::access_lists);
    script.scene("files without a name, and earlier reads", files::temporary);
    script.scene("refusals", files::refusals);
    script.scene("sessions", sharing::sessions);
    script.scene("locks", sharing::locks);
    script.scene("classes of locks", sharing::classes);
    script.scene("locks in doubt", sharing::doubts);
    script.scene("too many locks", sharing::too_many_locks);
    script.scene("unlinked files", sharing::unlinked);
    script.scene("delegations", delegations::logs);
    script.scene("reclaims", delegations::reclaims);
    script.scene("rules", administration::rules);
    script.scene("a confined client and a delegation", delegations::confined);
    script.scene("capacity and disks", delegations::room);
    script.scene("grants of directories in use", grants::in_use);
    script.scene("turns", grants::turns);
    script.scene("the ends of grants", grants::ends);
    script.scene("a grant leaves a subtree", grants::moved);
    script.scene("the rule and the key of a holder change", grants::rules);
    script.scene("the room of holders", grants::room);
    script.scene("two replicas report the next level", levels::reports);
    script.scene("random", random::play);
    script.scene("undecodable and unknown operations", administration::unknown);
    script.scene("approvals", administration::approvals);
    script.scene("members", administration::members);
    script.scene("guard", administration::guard);
    script.first_scene(
        "a joint cluster",
        (joint_id_at_level(id(), LEVEL), 4),
        administration::joint,
    );
    script.first_scene("the level rises", (LEVEL_1, 1), levels::rise);
    script.first_scene("administrators raise the level", (LEVEL_1, 1), levels::raise);
    scenes_of_level_3(&mut script);
    scenes_of_level_4(&mut script);
    scenes_of_level_5(&mut script);
    scenes_of_level_6(&mut script);
    assert!(script.surprises.is_empty(), "scenes miss their rules: {:#?}", script.surprises);
    script.text
}

fn scenes_of_level_3(script: &mut Script) {
    let (new, of_level_2) = ((id(), 1), (cluster_id(LEVEL_1.0, 2), 1));
    script.first_scene("reads in a snapshot", new, history::reads);
    script.scene("snapshots hand their records down", history::removals);
    script.scene("access to snapshots", history::access);
    script.scene("snapshots expire, and a schedule", history::periods);
    script.first_scene("approvals of snapshots and retention", (id(), 2), history::approvals);
    script.first_scene("limits of snapshots and retention", new, history::limits);
    script.first_scene("a long search in a snapshot", new, history::long_scan);
    script.first_scene("snapshots and logs", new, space::logs);
    script.scene("snapshots and a full quota", space::quota);
    script.scene("snapshots and short disks", space::disks);
    script.first_scene("periods of retention", new, retention::periods);
    script.scene("retained contents", retention::contents);
    script.scene("retained names", retention::names);
    script.first_scene("rules for the next scene", new, administration::rules);
    script.scene("random with snapshots and retention", random::with_history);
    script.first_scene("limits of custody", new, custody::limits);
    script.scene("custody of locks", custody::refusals);
    script.scene("later ranges", ranges::play);
    script.first_scene("level 2 rises to 3", of_level_2, levels::rise_to_3);
    script.first_scene("administrators raise level 2 to 3", of_level_2, levels::raise_to_3);
    script.first_scene("level 1 rises to 3", (LEVEL_1, 1), levels::leap_to_3);
}

fn scenes_of_level_4(script: &mut Script) {
    let (new, of_level_3) = ((id(), 1), (cluster_id(LEVEL_1.0, 3), 1));
    script.first_scene("grace, holds and erasure", new, retention::options);
    script.scene("holders are asked for their changes", retention::gathering);
    script.first_scene("the ends of a grace", new, terms::grace);
    script.scene("append-only", terms::append_only);
    script.scene("holds", terms::holds);
    script.scene("limits of holds and of the log", terms::limits);
    script.first_scene("authors", new, authors::runs);
    script.scene("authors during a grace", authors::grace);
    script.first_scene("reservations are charged", new, reservations::charges);
    script.first_scene("reservations and the quota", new, reservations::quota);
    script.first_scene("limits of reservations", new, reservations::limits);
    script.first_scene("rules for the next scene", new, administration::rules);
    script.scene("random with a grace, holds and a reservation", random::with_terms);
    script.first_scene("rival requests", (id(), 3), requests::rivals);
    script.first_scene("the ends of requests", (id(), 3), requests::endings);
    script.first_scene("snapshots in the log", new, requests::snapshots);
    script.first_scene("lost contents", of_level_3, lost::marks);
    script.first_scene("a request lacks a block", of_level_3, lost::parked);
    script.first_scene("level 3 rises to 4", (of_level_3.0, 2), level4::rise);
    script.first_scene("times in logs", of_level_3, level4::times);
    script.first_scene("the grant of a large tree", of_level_3, level4::large_grant);
}

fn scenes_of_level_5(script: &mut Script) {
    let (new, of_level_4) = ((id(), 1), (cluster_id(LEVEL_1.0, 4), 1));
    script.first_scene("closings end graces", new, closings::graces);
    script.first_scene("closings wait for approvals", (id(), 2), closings::requests);
    script.first_scene("expired files", new, closings::expiry);
    script.first_scene("revocations", new, level5::revocations);
    script.first_scene("level 4 rises to 5", of_level_4, level5::rise);
    script.first_scene("administrators raise level 4 to 5", of_level_4, level5::raise);
    script.first_scene("long paths", of_level_4, level5::long_paths);
    script.first_scene("statfs shows balances", of_level_4, level5::balances);
    script.first_scene("snapshots count their runs", of_level_4, level5::counted_runs);
    script.first_scene("lost attributes", of_level_4, level5::lost_attributes);
}

fn scenes_of_level_6(script: &mut Script) {
    let of_level_5 = (cluster_id(LEVEL_1.0, 5), 1);
    script.first_scene("two lanes of logs", of_level_5, level6::lanes);
    script.first_scene("delegated new files", of_level_5, level6::new_files);
    script.first_scene("conditional changes", of_level_5, level6::conditions);
    script.first_scene("records of expired sessions", of_level_5, level6::expired_sessions);
    script.first_scene("locks of expired sessions", of_level_5, level6::expired_locks);
    script.first_scene("truncations from the end", of_level_5, level6::truncations);
    script.first_scene("allocations that hold room", of_level_5, level6::allocations);
    script.first_scene("rights of open files", of_level_5, level6::open_rights);
    script.first_scene("seals", of_level_5, seals::seals);
    script.first_scene("admissions with a subtree", (of_level_5.0, 2), seals::admissions);
    script.first_scene("closed restores", of_level_5, successions::readmissions);
    script.first_scene("erasure from snapshots", of_level_5, level6::erasure);
    script.first_scene("large custodies", of_level_5, custody::large);
}

fn cluster_file() -> String {
    let mut text = format!(
        "version = 1\nname = \"released\"\nid = \"{}\"\nlevel = {LEVEL}\ndurability = \"sync\"\n\
         ca = \"ca.crt\"\ncapacity_bytes = 1099511627776\ncapacity_inodes = 1048576\n\
         memory_bytes = 1073741824\n",
        id()
    );
    let key = |number| Digest(signer(number).public().0);
    for id in 0..4 {
        let (address, key) = (format!("127.0.0.1:700{id}"), key(id));
        write!(text, "\n[[replica]]\nid = {id}\naddress = \"{address}\"\nkey = \"{key}\"\n")
            .unwrap();
    }
    let key = key(101);
    write!(text, "\n[[client]]\nid = 1\nname = \"admin\"\nkey = \"{key}\"\nadmin = true\n")
        .unwrap();
    text
}

fn make_files(release: &Path, place: &Path) {
    let (directory, owner) = (place.join("data"), disk::owner(release));
    data::format(&system::site(&directory), &owner, &disk::options(), &[]).unwrap();
    for (path, bytes) in disk::files(&directory) {
        put(&place.join("new").join(path), &bytes);
    }
    disk::make_cold(release, &place.join("new"), &place.join("cold"));
    let player = disk::first_scene(release);
    let records: Vec<Vec<u8>> = player.records.iter().map(codec::encode).collect();
    disk::fill(&directory, &owner, &records, &player.checkpoints);
    export(&release.join(disk::CLUSTER_FILE), ME, &directory, &place.join("archive")).unwrap();

    // Only a running replica that is lied to writes these. The program checks them in `find`.
    let sign = |state| Checkpoint::sign(&id(), &signer(2), ReplicaId(2), Seq(128), state);
    let evidence = Evidence::State(sign(Digest::of(b"one")), vec![sign(Digest::of(b"other"))]);
    let proof = codec::encode(&(id(), 1_800_000_007_u64, evidence));
    let proof = [b"bftfs evidence 1\n", &proof[..]].concat();
    put(&directory.join("evidence/replica-2-state"), &proof);
    let seen = br#"{"replica 3":{"Mac":{"times":5,"first":1800000001,"last":1800000002}}}"#;
    put(&directory.join("evidence/seen.json"), seen);
}

fn file(path: &Path, bytes: &[u8]) -> Entry {
    let pieces: Vec<&[u8]> = bytes.chunks(LINE_BYTES).collect();
    let same = |a: &&[u8], b: &&[u8]| a.iter().chain(*b).all(|byte| *byte == a[0]);
    let lines = pieces.chunk_by(same).map(|pieces| hex(&pieces.concat()));
    Entry::new(path.display().to_string(), lines.collect())
}
