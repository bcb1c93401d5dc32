//! End-to-end tests: real replicas, a real mount, and what can happen to them.
//!
//! Run them with `scripts/test --e2e-only`, which builds the programs first. They run side by
//! side, and each leaves no process and no mount behind, however it ends.
//!
//! `BFTFS_PATIENCE` is a test's time limit in seconds, up to 1200. `BFTFS_KILLS` is the number of
//! mounts that `a_killed_mount` kills, by default 20.
//!
//! A test has to pass on a busy machine, whose kernel may also drop any cached name or page. So it
//! passes each of its time limits through `timing::bound`. That keeps the limit with
//! `BFTFS_TIMED=1`, and otherwise makes it so long that it detects only a hang. `--long` sets that,
//! and needs an idle machine.
//!
//! Some tests take their number of rounds from `effort::rounds`. That gives a quarter with
//! `BFTFS_BRIEF=1`, which `scripts/test` sets unless it has `--long` or the name of a test.

mod actimeo;
mod admin;
mod andrew;
mod appends;
mod audit;
mod behind;
mod bench;
mod clocks;
mod cold;
mod compression;
mod console;
mod crashes;
mod custody;
mod damage;
#[path = "../../bftfs-mount/tests/mount/effort.rs"]
mod effort;
mod ending;
mod erasure;
mod evidence;
mod expired_locks;
mod extract;
mod failed_calls;
mod failover;
mod full_disk;
mod guides;
mod histories;
mod history_admin;
mod history_space;
mod history_survives;
mod holder;
mod ids;
mod joint;
mod lab;
mod liars;
mod library;
mod limits;
// The process that locks is the same as in the tests of the mount.
#[path = "../../bftfs-mount/tests/mount/locker.rs"]
mod locker;
mod locks;
mod long;
mod manual;
mod many_mounts;
mod mappings;
mod memory;
mod mirror;
mod new_files;
mod outage;
mod page;
mod paths;
mod posix;
mod ransom;
mod receipts;
mod recipes;
mod refusals;
mod replacement;
mod restores;
mod retention;
mod returned;
mod scans;
mod scripts;
mod seal;
mod sharing;
mod small_disk;
mod snapshot_caches;
mod snapshots;
mod stalls;
mod testbed;
#[path = "../../bftfs-mount/tests/mount/timing.rs"]
mod timing;
mod tools;
mod transcript;
mod unlinked;
mod upgrade;
mod watch;
mod workload;
mod years;
