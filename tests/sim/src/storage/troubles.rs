//! What happens to machines. Any may crash, but only one has a bad disk or bucket.

use bftfs_proto::engine::Input;
use bftfs_proto::types::Seq;
use bytes::Bytes;

use super::bucket::Outage;
use super::checks::blocks_in;
use super::plan::{KIB, SECOND};
use super::runtime::clocks;
use super::world::StorageWorld;
use crate::coverage::Ordeal;
use crate::invariants::Violation;

/// What rots: the index table, the root page of the checkpoint, or a file with such a name.
const ROTTING: [&str; 9] =
    ["table", "root", ".pack", ".pack", ".pack", ".list", "superblock", ".segment", "kept"];

impl StorageWorld {
    pub(super) fn make_trouble(&mut self) -> Result<(), Violation> {
        let (any, now) = (self.rng.usize(..self.machines.len()), clocks(self.now));
        let victim = self.plan.victim.map(|id| id.0 as usize);
        let frail = if self.plan.all_crash { Some(any) } else { victim };
        match (self.rng.u8(..23), frail, victim) {
            (0..3, Some(at), _) => self.machines[at].device.files().fuse = Some(self.rng.u32(..40)),
            (3..5, Some(at), _) => self.crash(at),
            (5, Some(at), _) => {
                self.note(at, "is told to stop");
                self.with_process(at, |process| {
                    process.host.handle(now, Input::Stop);
                    Ok(())
                })?;
            }
            (6, ..) if self.plan.all_crash => {
                (0..self.machines.len()).for_each(|at| self.crash(at));
            }
            (7, ..) => self.scrub(any)?,
            (8..12, Some(at), _) => self.take_room(victim.unwrap_or(at)),
            (12..16, _, Some(at)) => {
                let kind = ROTTING[self.rng.usize(..ROTTING.len())];
                self.rot(at, kind);
            }
            (16..19, _, Some(at)) => self.trouble_bucket(at),
            (19, _, Some(at)) if self.rng.u8(..3) == 0 => {
                self.note(at, "loses its disk");
                self.machines[at].format(&self.cluster, true);
                self.seen.insert(Ordeal::LostDisk);
            }
            (20, Some(at), _) => self.machines[victim.unwrap_or(at)].bucket.server().lose_power(),
            (21, ..) => {
                let processes = self.machines.iter().filter_map(|it| it.process.as_ref());
                processes.for_each(|process| process.blocks.remove_unknown_objects());
            }
            (22, ..) => self.with_process(any, |process| {
                process.blocks.purge();
                process.journal.purge();
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn scrub(&mut self, at: usize) -> Result<(), Violation> {
        self.with_process(at, |process| {
            process.blocks.scrub();
            Ok(())
        })
    }

    /// The process is killed, or the power fails.
    pub(super) fn crash(&mut self, at: usize) {
        let (machine, is_cut) = (&mut self.machines[at], self.rng.bool());
        (machine.process, machine.due) = (None, self.now + self.rng.u64(..SECOND));
        if is_cut {
            machine.cut_power();
        }
        self.note(at, if is_cut { "loses power" } else { "is killed" });
    }

    /// Another program takes nearly all free space, or gives it back.
    fn take_room(&mut self, at: usize) {
        let mut files = self.machines[at].device.files();
        let left = [0, 8, 60, 100, 200, 500][self.rng.usize(..6)] * KIB;
        if std::mem::take(&mut files.foreign_bytes) == 0 || self.rng.bool() {
            files.squeeze = Some((self.rng.u32(..20), left));
        }
        drop(files);
        self.note(at, "shares its disk");
    }

    pub(super) fn rot(&mut self, at: usize, kind: &str) {
        let (machine, rng) = (&mut self.machines[at], &mut self.rng);
        machine.is_harmed = true;
        machine.may_lack_tail |= kind == ".segment" && machine.has_open_tail;
        let mut files = machine.device.files();
        if let Some(root) = machine.stored.filter(|root| kind == "root" && root.seq > Seq(0)) {
            for pack in files.find(".pack") {
                files.with(&pack, |bytes| {
                    let copies = blocks_in(bytes).into_iter().filter(|it| it.0 == root.service);
                    copies.for_each(|(_, at)| bytes[at] ^= 1);
                });
            }
        } else if kind == "table" {
            files.break_tables();
        } else if let Some(path) =
            rng.choice(files.find(kind)).filter(|_| kind == ".pack" && rng.u8(..3) == 0)
        {
            files.cut(&path, rng);
        } else if let Some(path) = rng.choice(files.find(kind)) {
            files.with(&path, |bytes| {
                let (at, len) = (rng.usize(..=bytes.len()), [1, 512, 50_000][rng.usize(..3)]);
                bytes[at..].iter_mut().take(len).for_each(|byte| *byte = byte.wrapping_add(7));
            });
        }
        drop(files);
        self.note(at, &format!("rots: {kind}"));
        // Much is read only by a start, and soon overwritten.
        if self.rng.bool() {
            self.crash(at);
        }
    }

    fn trouble_bucket(&mut self, at: usize) {
        let (machine, rng) = (&mut self.machines[at], &mut self.rng);
        let mut server = machine.bucket.server();
        let what = match rng.choice(server.objects.clone()).filter(|_| rng.bool()) {
            Some((name, bytes)) => {
                machine.is_harmed = true;
                let (mut rotten, at) = (bytes.to_vec(), rng.usize(..bytes.len()));
                rotten[at] ^= 1;
                match rng.u8(..7) {
                    0 => server.objects.clear(),
                    1 => drop(server.objects.remove(&name)),
                    2 => drop(server.objects.insert(name, bytes.slice(..=at))),
                    3 | 4 => drop(server.unreadable.insert(name, at as u64)),
                    _ => drop(server.objects.insert(name, Bytes::from(rotten))),
                }
                "its bucket is damaged".into()
            }
            None => {
                let outage = rng.choice([Outage::Down, Outage::Down, Outage::Full, Outage::Mute]);
                server.outage = server.outage.xor(outage);
                format!("its bucket's outage is {:?}", server.outage)
            }
        };
        drop(server);
        self.note(at, &what);
    }
}
