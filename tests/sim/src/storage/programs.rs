//! Programs that write, copy, read and remove files, and know what those must contain.

use std::collections::BTreeMap;

use bftfs_fs::{Errno, FileType, Ino, Operation, Outcome, ROOT, Response, Touch};
use bftfs_proto::contents::PIECE_BYTES;
use bytes::Bytes;
use fastrand::Rng;

use crate::invariants::Violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Work,
    /// Each file is read and removed. Then empty operations lead to further checkpoints.
    TidyUp,
}

#[derive(Clone, Debug)]
struct File {
    ino: Ino,
    bytes: Vec<u8>,
}

/// A program makes one call at a time, on files of its own.
#[derive(Clone, Debug, Default)]
pub(super) struct Program {
    files: BTreeMap<Bytes, File>,
    /// The call that is under way, and since when.
    pub(super) call: Option<(Operation, u64)>,
    /// When it makes its next call.
    pub(super) due: u64,
    /// The last call has failed with ENOSPC.
    pub(super) is_refused: bool,
    last_read: Option<Ino>,
}

/// Some contents recur, so that blocks are shared, and dead ones come back.
fn contents(rng: &mut Rng, len: usize) -> Bytes {
    let word = if rng.u8(..8) == 0 { rng.u64(1..4) } else { rng.u64(..) };
    Bytes::from(word.to_le_bytes().repeat(len.div_ceil(8))).slice(..len)
}

/// Reads whose results nobody looks at. They are ordered, so the sessions get blocks with them.
pub(super) fn reads_ahead(call: &Operation) -> impl Iterator<Item = Operation> + use<> {
    let read = if let Operation::Read { ino, offset, length: 2000, .. } = *call {
        Some((ino, offset))
    } else {
        None
    };
    (1001..1005).filter_map(move |length| {
        read.map(|(ino, offset)| Operation::Read { ino, offset, length, touch: Touch::Never })
    })
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("files are small")
}

impl Program {
    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    pub(super) fn next_call(&self, rng: &mut Rng, phase: Phase) -> Operation {
        let name = format!("{:0200x}", rng.u64(..)).into();
        let create =
            Operation::Mknod { parent: ROOT, name, kind: FileType::Regular, mode: 0o644, rdev: 0 };
        let chosen = if phase == Phase::Work {
            rng.choice(&self.files)
        } else {
            self.files.first_key_value()
        };
        let Some((name, &File { ino, ref bytes })) = chosen else {
            return if phase == Phase::Work { create } else { Operation::Null };
        };
        let (len, touch) = (bytes.len() as u64, Touch::Never);
        let (within, end) = (rng.u64(..=len), len.next_multiple_of(PIECE_BYTES as u64));
        let remove = Operation::Unlink { parent: ROOT, name: name.clone(), keep: false };
        let write = |offset, data| Operation::Write { ino, offset, append: false, data };
        let (some, choice) = (rng.usize(600..PIECE_BYTES), rng.u8(..100));
        match choice {
            _ if phase == Phase::TidyUp && self.last_read == Some(ino) => remove,
            _ if phase == Phase::TidyUp => {
                Operation::Read { ino, offset: 0, length: 1 << 20, touch }
            }
            0..40 if self.is_refused => remove,
            _ if len > 800 << 10 => remove,
            0..4 => remove,
            4..14 => create,
            14..28 => Operation::Read { ino, offset: within, length: 2000, touch },
            28..42 => write(within, contents(rng, 100)),
            42..50 => write(end, contents(rng, some)),
            // A small request that makes several blocks.
            50..70 if len > 0 => Operation::Copy {
                ino,
                offset: within / 2,
                target: ino,
                target_offset: end,
                length: (len - within / 2).min(3 * PIECE_BYTES as u64),
                touch,
            },
            _ => write(end, contents(rng, PIECE_BYTES)),
        }
    }

    fn bytes_of(&mut self, ino: Ino) -> &mut Vec<u8> {
        &mut self.files.values_mut().find(|file| file.ino == ino).expect("it was chosen").bytes
    }

    fn write(&mut self, ino: Ino, offset: u64, data: &[u8]) {
        let (bytes, end) = (self.bytes_of(ino), index(offset) + data.len());
        bytes.extend_from_slice(&vec![0; end.saturating_sub(bytes.len())]);
        bytes[index(offset)..end].copy_from_slice(data);
    }

    /// I57 (files): a read returns what was written, also after a restore. Only calls that need
    /// room fail, and only with ENOSPC.
    pub(super) fn complete(&mut self, call: &Operation, outcome: Outcome) -> Result<(), Violation> {
        (self.is_refused, self.last_read) = (outcome == Err(Errno::ENOSPC), None);
        let adds = matches!(
            call,
            Operation::Write { .. } | Operation::Copy { .. } | Operation::Mknod { .. }
        );
        match outcome {
            Err(Errno::ENOSPC) if adds => {}
            Ok(Response::Done) if *call == Operation::Null => {}
            Ok(Response::Attributes(it)) if let Operation::Mknod { name, .. } = call => {
                self.files.insert(name.clone(), File { ino: it.ino, bytes: Vec::new() });
            }
            Ok(_) if let Operation::Unlink { name, .. } = call => drop(self.files.remove(name)),
            Ok(_) if let Operation::Write { ino, offset, data, .. } = call => {
                self.write(*ino, *offset, data);
            }
            Ok(Response::Written { count, .. })
                if let Operation::Copy { ino, offset, target_offset, .. } = *call =>
            {
                let data = self.bytes_of(ino)[index(offset)..][..count as usize].to_vec();
                self.write(ino, target_offset, &data);
            }
            Ok(Response::Data(read)) if let Operation::Read { ino, offset, length, .. } = *call => {
                let rest = &self.bytes_of(ino)[index(offset)..];
                if read.to_bytes() != rest[..rest.len().min(length as usize)] {
                    return Err(format!("I57: {call:?} returns other bytes than were written"));
                }
                self.last_read = (offset == 0 && length == 1 << 20).then_some(ino);
            }
            other => return Err(format!("I57: {} returns {other:?}", call.name())),
        }
        Ok(())
    }
}
