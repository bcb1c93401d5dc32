//! One mount makes random calls on a new file, and another reads it at some moment. Each result is
//! compared with that of a local file.

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, LEVEL, Operation, ROOT, Touch};
use fastrand::Rng;

use crate::rig::calls::{DONE, File, attributes, plain, stat, truncate};
use crate::rig::{Rig, SECOND};

use super::{LOGS, chmod, data, directory, finish, initialize, retain, write};

/// The local file.
#[derive(Default)]
struct Model {
    bytes: Vec<u8>,
    is_retained: bool,
    is_frozen: bool,
    is_full: bool,
}

impl Model {
    /// Makes a call that changes the file from `at` on, and leaves it with at least `size` bytes.
    /// Returns whether it has succeeded.
    fn change(
        &mut self,
        rig: &mut Rig,
        file: File,
        call: FileCall,
        at: usize,
        size: usize,
    ) -> bool {
        let is_refused = self.is_retained && (self.is_frozen || at < self.bytes.len());
        match finish(rig, file.at, call) {
            Err(Errno::ENOSPC) if self.is_full && !is_refused => return false,
            outcome => assert_eq!(outcome.err(), is_refused.then_some(Errno::EPERM)),
        }
        if !is_refused {
            self.bytes.resize(self.bytes.len().max(size), 0);
        }
        !is_refused
    }

    fn step(&mut self, rig: &mut Rig, rng: &mut Rng, file: File) {
        let size = self.bytes.len();
        let at = if rng.u8(0..12) > 0 && self.is_retained { size } else { rng.usize(0..size + 9) };
        let (end, byte) = (at + rng.usize(1..12), rng.u8(1..));
        match rng.u8(0..40) {
            0..18 => {
                if self.change(rig, file, write(file, at as u64, vec![byte; end - at]), at, end) {
                    self.bytes[at..end].fill(byte);
                }
            }
            18..24 => {
                let read = finish(rig, file.at, file.read(0, 9999, Touch::Relative));
                assert_eq!(data(read), self.bytes);
            }
            24..27 => {
                assert_eq!(attributes(finish(rig, file.at, stat(file.ino))).size, size as u64);
            }
            27 => assert_eq!(finish(rig, file.at, file.sync()), DONE),
            28 if at != size => {
                if self.change(rig, file, file.change([truncate(file.ino, at as u64)]), at, at) {
                    self.bytes.truncate(at);
                }
            }
            29 => {
                let mode = if rng.u8(0..4) == 0 { 0o444 } else { 0o600 };
                finish(rig, file.at, initialize(file, chmod(file.ino, mode))).unwrap();
                self.is_frozen |= mode == 0o444 && size > 0;
            }
            30 if rng.u8(0..4) == 0 => {
                let full =
                    Operation::SetCapacity { bytes: Some(1), inodes: None, memory_bytes: None };
                self.is_full = rig.administer(full).is_ok();
            }
            // With a full quota, the room for its writes would end with the session.
            31 if rng.u8(0..4) == 0 && !self.is_full => {
                // A mount that is back sends its writes again before anybody else looks.
                rig.expire_session(0);
                assert_eq!(finish(rig, 0, file.sync()), DONE);
            }
            32..35 => rig.pass(rng.u64(0..SECOND / 2)),
            _ => rig.all_held().into_iter().take(1).for_each(|id| rig.deliver(id)),
        }
    }
}

fn compare_with_a_model(seed: u64) {
    println!("seed {seed}");
    let (mut rng, mut rig, mut model) =
        (Rng::with_seed(seed), Rig::delegating(LEVEL), Model::default());
    if rng.bool() {
        rig.files_mut(0).enable_async_write();
    }
    model.is_retained = seed % 3 == 2;
    let parent = match seed % 3 {
        0 => ROOT,
        1 => directory(&mut rig),
        _ => retain(&mut rig, false, 0),
    };
    let file = rig.create(0, parent, "f");
    rig.hold(LOGS);
    (0..rng.u8(1..60)).for_each(|_| model.step(&mut rig, &mut rng, file));
    let read = Operation::Read { ino: file.ino, offset: 0, length: 9999, touch: Touch::Never };
    assert_eq!(data(finish(&mut rig, 1, plain(read))), model.bytes);
    (0..10).for_each(|_| model.step(&mut rig, &mut rng, file));
    assert_eq!(finish(&mut rig, 0, file.flush(1)), DONE);
    assert!(rig.rescues.is_empty());
}

#[test]
fn two_mounts_agree_with_a_local_file() {
    (0..150).for_each(compare_with_a_model);
}
