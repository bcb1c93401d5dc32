//! One replica lies, in every way that is known: nobody who uses the mount can tell.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_adversary::Role;
use bftfs_dev::lies::{Lies, Stage};
use bftfs_dev::{Lie, MountMode, wait_until};
use rustix::process::Signal;

use crate::holder::{self, Holder, PLACES};
use crate::lab::{Lab, refused, with_options};
use crate::mirror;
use crate::timing::bound;
use crate::workload::Load;

/// Time in which the correct replicas have all executed the same.
const PATIENCE: Duration = Duration::from_secs(20);

/// How long the workload lasts.
const WORK: Duration = Duration::from_millis(2000);
/// How long a replica is held up at least: longer than it takes to be suspected.
const HELD_UP: Duration = Duration::from_millis(1500);

macro_rules! each_role {
    ($($name:ident: $role:ident $($mark:ident)*,)*) => {
        $(mod $name {
            in_each_place!($role $($mark)*);
        })*

        #[test]
        fn no_role_is_left_out() {
            assert_eq!([$(Role::$role),*], Role::ALL);
        }
    };
}

/// The two tests of a role. `long` marks both, or the one that it names.
macro_rules! in_each_place {
    ($role:ident as_primary) => {
        #[test]
        fn as_primary() {
            crate::liars::nobody_can_tell(bftfs_adversary::Role::$role, 0);
        }
    };
    ($role:ident as_backup) => {
        #[test]
        fn as_backup() {
            crate::liars::nobody_can_tell(bftfs_adversary::Role::$role, 2);
        }
    };
    ($role:ident) => {
        in_each_place!($role as_primary);
        in_each_place!($role as_backup);
    };
    ($role:ident long) => {
        mod long { in_each_place!($role); }
    };
    ($role:ident long as_primary) => {
        mod long { in_each_place!($role as_primary); }
        in_each_place!($role as_backup);
    };
    ($role:ident long as_backup) => {
        in_each_place!($role as_primary);
        mod long { in_each_place!($role as_backup); }
    };
}

each_role! {
    equivocate: Equivocate long as_primary,
    silent: Silent,
    silent_to_one: SilentToOne long,
    slow: Slow long,
    wrong_votes: WrongVotes,
    bad_auth: BadAuth long,
    replay: Replay long,
    garbage: Garbage,
    withhold_bodies: WithholdBodies long as_backup,
    vc_lies: VcLies long,
    bad_new_view: BadNewView long,
    bad_checkpoint: BadCheckpoint long,
    poison_transfer: PoisonTransfer long,
    wrong_reads: WrongReads,
    any_answer: AnyAnswer long,
    bad_time: BadTime long,
    giant_batches: GiantBatches long,
    far_proposals: FarProposals long,
    held_time: HeldTime long,
    false_awaits: FalseAwaits long,
    starve: Starve long,
    gaps: Gaps long,
    drip: Drip long,
    flood: Flood long,
    deserter: Deserter long,
    two_new_views: TwoNewViews long,
    empty_promises: EmptyPromises long,
    false_members: FalseMembers long,
    turncoat: Turncoat long,
    linger: Linger long,
    fickle: Fickle long,
    one_sided: OneSided long,
    false_basis: FalseBasis long,
    trickle: Trickle long,
    wrong_bytes: WrongBytes long,
    usurper: Usurper long,
    staller: Staller long,
}

/// A workload on a cluster whose replica `liar` plays `role`.
fn nobody_can_tell(role: Role, liar: u32) {
    with_liar(role, liar, |lab| {
        let local = lab.directory("local")?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let holder = Holder::mount(lab)?;
        let point = mount.point();
        thread::scope(|scope| {
            let work = scope.spawn(|| work(&local, point, &holder, WORK));
            let lied = while_busy(point, || on_stage(lab, liar, |stage| stage.provoke(role)));
            work.join().expect("no panic").and(lied)
        })?;
        all_is_well(lab, liar, &local, holder)
    });
}

fn on_stage(lab: &Lab, liar: u32, direct: impl FnOnce(&Stage<'_>) -> Result<()>) -> Result<()> {
    let cluster = &lab.cluster;
    direct(&Stage {
        sockets: (0..cluster.replicas()).map(|id| cluster.socket(id)).collect(),
        liar: liar as usize,
        lies: Lies::all(cluster.replica(liar)?.log()),
        kill: &|id| cluster.kill(id.try_into()?),
        restart: &|id| cluster.restart(id.try_into()?),
    })
}

/// Lists the root of a strict mount, which orders that, for as long as `meanwhile` takes. Several
/// threads do, so that a batch may get two requests.
fn while_busy(point: &Path, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let look = || {
        while !is_done.load(Ordering::Relaxed) {
            fs::read_dir(point)?.next().transpose()?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let lookers = [(); 3].map(|()| scope.spawn(look));
        let done = meanwhile();
        is_done.store(true, Ordering::Relaxed);
        lookers.into_iter().try_for_each(|looker| looker.join().expect("no panic")).and(done)
    })
}

/// Works below `point` and in the directories of `holder` at once, and does the same in `local`.
fn work(local: &Path, point: &Path, holder: &Holder, time: Duration) -> Result<()> {
    holder::lay_out(local)?;
    thread::scope(|scope| {
        let held = PLACES.map(|place| {
            scope.spawn(move || {
                let mounted = holder.point().join(place);
                mirror::work_alone(0, &local.join(place), &mounted, Instant::now() + time)
            })
        });
        mirror::work(local, point, time)?;
        held.into_iter().try_for_each(|work| work.join().expect("no panic").map(drop))
    })?;
    holder.wrote_behind()
}

#[test]
fn false_view_changes_of_the_next_primary_are_no_harm() {
    next_primary_lies(Role::VcLies, "withholds ViewChange");
}

#[test]
fn false_new_views_are_no_harm() {
    next_primary_lies(Role::BadNewView, "withholds NewView");
}

/// The primary is held up, not faulty, until the one after it has told this lie.
fn next_primary_lies(role: Role, lie: &str) {
    with_liar(role, 1, |lab| {
        let local = lab.directory("local")?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let (point, holder) = (mount.point().to_owned(), Holder::mount(lab)?);
        let primary = lab.cluster.replica(0)?;
        let lies = Lies::all(lab.cluster.replica(1)?.log());
        let worked = thread::scope(|scope| {
            let work = scope.spawn(|| work(&local, &point, &holder, 2 * HELD_UP));
            thread::sleep(HELD_UP / 2);
            let lied = while_busy(&point, || {
                primary.signal(Signal::STOP)?;
                thread::sleep(HELD_UP);
                let has_lied = wait_until(bound(PATIENCE), || lies.told().contains(lie));
                primary.signal(Signal::CONT)?;
                ensure!(has_lied, "it never {lie}, only {:?}", lies.told());
                Ok(())
            });
            work.join().expect("no panic").and(lied)
        });
        worked?;
        all_is_well(lab, 1, &local, holder)
    });
}

#[test]
fn state_that_a_liar_poisons_is_fetched_from_others() {
    with_liar(Role::PoisonTransfer, 2, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let holder = Holder::mount(lab)?;
        let load = Load::with_holder(mount.point(), &holder);
        let lied = on_stage(lab, 2, |stage| stage.transfer_until("withholds Data"));
        let ledger = load.stop();
        lied?;
        assert_eq!(ledger.failures, [""; 0], "the workload notices nothing");
        lab.wait_until_level_but(Some(2), 1, bound(PATIENCE))?;
        holder.wrote_behind()?;
        ledger.verify(mount.point())?;
        holder.leave()
    });
}

/// The liar promises the reader to recall the file, and never does.
#[test]
fn an_empty_promise_keeps_nothing_in_a_cache() {
    with_liar(Role::EmptyPromises, 2, |lab| {
        let writer = lab.mount("writer", MountMode::Strict)?;
        let reader = lab.mount("reader", MountMode::RoLookup)?;
        let recalls = || {
            let recalls = reader.counters()?.other["cache"]["recalls"].as_u64();
            recalls.context("the reader has a cache")
        };
        // Only the reader asks for leases.
        on_stage(lab, 2, |stage| stage.provoke(Role::EmptyPromises))?;
        let (mut round, mut recalled) = (0, 0);
        while recalled < 20 {
            let (before, text) = (recalls()?, format!("round {round:04}"));
            fs::write(writer.point().join("file"), &text)?;
            recalled += u32::from(recalls()? > before);
            for _ in 0..2 {
                let read = fs::read_to_string(reader.point().join("file"))?;
                ensure!(read == text, "{text} was written, and the reader has {read}");
            }
            round += 1;
            ensure!(round < 1000, "the reader had the file cached in only {recalled} rounds");
        }
        Ok(())
    });
}

#[test]
fn an_unknown_role_is_refused() {
    let said = refused("bftfs-node-byzantine", &["run", "--byzantine", "honest"]);
    let said = said.expect("it is refused");
    assert!(said.contains("there is no role \"honest\""), "{said}");
}

fn with_liar(role: Role, liar: u32, test: impl FnOnce(&Lab) -> Result<()>) {
    let lie = Lie { role: role.to_string(), on_signal: false };
    with_options(
        |options| options.byzantine = [(liar, lie)].into(),
        |lab| {
            let before = lab.cluster.pids();
            test(lab)?;
            ensure!(before.len() == lab.cluster.pids().len(), "a replica has ended");
            Ok(())
        },
    );
}

/// What the mount shows is what it should be, and the correct replicas agree.
fn all_is_well(lab: &Lab, liar: u32, local: &Path, holder: Holder) -> Result<()> {
    let fresh = lab.mount("fresh", MountMode::RoLookup)?;
    mirror::compare(local, fresh.point())?;
    holder.leave()?;
    lab.wait_until_level_but(Some(liar), 1, bound(PATIENCE))?;
    for replica in lab.cluster.status().into_iter().filter(|replica| replica.id != liar) {
        let diverged = replica.counters.is_none_or(|c| c.other["diverged"] != false);
        ensure!(!diverged, "replica {} has a state of its own", replica.id);
    }
    Ok(())
}
