//! The workload `storage`: real replicas with the real journal and store, on small disks in memory.
//!
//! Only the device, the index table, the bucket and the clock are simulated. A run has troubles at
//! first. Then all damage must be repaired, all files must read back, and after their removal all
//! space must be free again. The checkers are I53 to I57, and C9.
//!
//! Sizes are about 1/128 of the defaults. Two programs fill small, unequal disks. Any machine may
//! lose power at any write, and keep any part of what it had not synced. On one of four, files rot
//! and the bucket fails, rots or loses objects. Backups hold checkpoints, and some runs restore the
//! cluster from one. Of three seeds, one encrypts its cold packs, and one begins to during the run.
//! Replicas are purged at random.
//!
//! With the feature `faults`, `--storage-fault` puts back one of six past faults, and a test
//! demands that seeds find each. A step of a task is atomic here, and no replica lies. Races within
//! a step, fjall and the files of backups are left to unit tests and torture. Backups have seeded
//! tests of their own.

mod backups;
mod bucket;
mod checks;
mod device;
mod machine;
mod plan;
mod process;
mod programs;
mod runtime;
#[cfg(test)]
mod tests;
mod troubles;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use bftfs_proto::Digest;
use bftfs_state::{Differing, Source as _};
use bftfs_store::{StoreReport, data};
use fastrand::Rng;

use self::machine::Machine;
use self::plan::{KIB, Plan, SECOND};
use self::process::Process;
use self::programs::{Phase, Program};
use self::world::StorageWorld;
use crate::cast::Choices;
use crate::clock::MILLI;
use crate::invariants::Violation;
use crate::trace::caught;
use crate::world::RunReport;

/// The troubles last for so many calls, or for so long.
const CALLS: u64 = 140;
const TROUBLES_NANOS: u64 = 25 * SECOND;
/// The time between two decisions about troubles and backups.
const TURN_NANOS: u64 = 20 * MILLI;
/// The time in which each goal must be reached after the troubles.
const GOAL_NANOS: u64 = 120 * SECOND;

pub(crate) fn run(seed: u64, choices: &Choices) -> RunReport {
    assert!(choices.storage_fault.is_none() || cfg!(feature = "faults"), "built without faults");
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::of(&mut rng, choices.replicas, choices.storage_fault).with_encryption(seed);
    let mut world = StorageWorld::new(plan, rng, choices.events);
    let ended =
        catch_unwind(AssertUnwindSafe(|| suffer(&mut world).and_then(|()| heal(&mut world))));
    RunReport {
        violation: ended.map_or_else(|panic| Some(caught(&panic)), Result::err),
        trace: *world.trace.finalize().as_bytes(),
        last_events: [vec![format!("{plan:?}")], world.log.lines(String::clone)].concat(),
        events: world.steps,
        nanos: world.now,
        completed: world.calls,
        ordeals: Some(world.seen),
        ..RunReport::default()
    }
}

fn suffer(world: &mut StorageWorld) -> Result<(), Violation> {
    let mut backup = None;
    while backup.is_some() || world.calls < CALLS && world.now < TROUBLES_NANOS {
        let encrypted = world.plan.encrypts_at(world.now);
        world.run(TURN_NANOS)?;
        if world.plan.all_crash && !encrypted && world.plan.encrypts_at(world.now) {
            (0..world.machines.len()).for_each(|at| world.crash(at));
        }
        if world.rng.u64(..world.plan.trouble_nanos) < TURN_NANOS {
            world.make_trouble()?;
        }
        // Just after the first checkpoint, the journal still has all batches.
        if let Some(at) = world.plan.victim.map(|id| id.0 as usize)
            && world.machines[at]
                .stored
                .is_some_and(|it| it.seq.0 == world.cluster.checkpoint_interval)
            && world.rng.u8(..40) == 0
        {
            world.rot(at, "root");
        }
        backup = match backup {
            Some(backup) => world.continue_backup(backup)?,
            None if world.rng.u64(..SECOND) < TURN_NANOS => {
                let nanos = world.rng.u64(..if world.plan.restores { SECOND } else { 6 * SECOND });
                world.begin_backup(nanos)?
            }
            None => None,
        };
    }
    Ok(())
}

fn reach(
    world: &mut StorageWorld,
    goal: &str,
    is_reached: impl Fn(&StorageWorld) -> bool,
) -> Result<(), Violation> {
    let end = world.now + GOAL_NANOS;
    while !is_reached(world) {
        if world.now > end {
            return Err(format!("{goal}{}", world.describe()));
        }
        world.run(100 * MILLI)?;
    }
    Ok(())
}

fn all_run(world: &StorageWorld, such: impl Fn(&Machine, &Process) -> bool) -> bool {
    world
        .machines
        .iter()
        .all(|machine| machine.process.as_ref().is_some_and(|it| such(machine, it)))
}

fn is_at_rest(world: &StorageWorld) -> bool {
    let processes = world.machines.iter().filter_map(|machine| machine.process.as_ref());
    let last = processes.map(|process| process.host.executed()).max();
    world.programs.iter().all(|program| program.call.is_none())
        && all_run(world, |machine, Process { host, .. }| {
            let stored = machine.stored.map(|root| root.seq).unwrap_or_default();
            Some(host.executed()) == last && stored >= host.stable() && !host.is_stopping()
        })
}

fn heal(world: &mut StorageWorld) -> Result<(), Violation> {
    world.log.note(world.now, "the troubles end".into());
    for machine in &world.machines {
        machine.bucket.server().outage = None;
        let mut files = machine.device.files();
        files.calm_down();
        files.total_bytes += 20_000 * KIB;
    }
    world.is_paused = true;
    reach(world, "I56: the replicas have room, but do not catch up", is_at_rest)?;
    for at in 0..world.machines.len() {
        if world.machines[at].is_harmed {
            repair(world, at)?;
        }
    }
    // Damage may keep a pack for the previous checkpoint, which nobody can repair.
    reach(world, "C9: plain objects remain", |world| {
        all_run(world, |machine, process| {
            let (counted, server) = (process.blocks.report().cold, machine.bucket.server());
            let is_done = server.objects.keys().all(|name| name.ends_with("-e1.pack"))
                && counted.is_none_or(|cold| cold.plain_objects == 0);
            is_done || !server.forbids_plain || machine.is_harmed
        })
    })?;
    (world.phase, world.is_paused) = (Phase::TidyUp, false);
    reach(world, "I57: files cannot be read", |it| !it.programs.iter().any(Program::has_files))?;
    reach(world, "I54: removed files still take space", |world| {
        all_run(world, |machine, process| {
            let (contents, packs) =
                (process.blocks.report().contents, machine.device.files().find(".pack"));
            machine.bucket.server().objects.is_empty()
                && packs.len() <= contents.packs + 2
                && contents.damaged == 0
                && contents.bytes <= 4 * machine.options.pack_bytes + 64 * KIB
        })
    })?;
    world.is_paused = true;
    reach(world, "I56: the replicas do not come to rest", is_at_rest)?;
    for machine in &mut world.machines {
        let ended = machine.run(|machine| {
            machine.process.take().map(Process::finish).transpose()?;
            let (site, owner) = (machine.site(world.now).0, machine.owner(&world.cluster));
            Ok(checks::counts(&data::open(&site, &owner, &machine.options)?)?)
        })?;
        ended.map_or(Ok(()), |(_, why)| Err(format!("I56: the last start fails: {why}")))?;
    }
    Ok(())
}

fn stored_blocks(Machine { process, stored, .. }: &Machine) -> Vec<Differing> {
    let roots: Vec<Digest> = stored.iter().flat_map(|root| [root.sessions, root.service]).collect();
    process.iter().flat_map(|process| checks::walk(&process.reader, &roots)).collect()
}

/// I53 (repairs): after a scrub, each block of the stored checkpoint can be read.
fn repair(world: &mut StorageWorld, at: usize) -> Result<(), Violation> {
    // A broken table or page makes the replica restart, which ends its scrub.
    for _ in 0..3 {
        world.scrub(at)?;
        reach(world, "I53: damage is not repaired", |world| {
            is_at_rest(world)
                && all_run(world, |machine, Process { blocks, .. }| {
                    let StoreReport { scrub, contents, .. } = blocks.report();
                    // No other replica may have the blocks of the previous checkpoint any more.
                    let is_whole =
                        || stored_blocks(machine).iter().all(|it| blocks.has(&it.digest));
                    scrub.finished == scrub.requested
                        && (contents.damaged == 0 || scrub.requested == 0 || is_whole())
                })
        })?;
        let Some(process) = &world.machines[at].process else { continue };
        if process.blocks.report().scrub.finished > 0 {
            return stored_blocks(&world.machines[at]).iter().try_for_each(|block| {
                match process.reader.get(&block.digest) {
                    Ok(Some(_)) => Ok(()),
                    other => Err(format!("I53: after a scrub, {block:?} reads as {other:?}")),
                }
            });
        }
    }
    Err("I53: no scrub comes to its end".into())
}
