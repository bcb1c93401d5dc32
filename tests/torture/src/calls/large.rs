//! The segments of a large file. `DIRECTORY/N` stands for segment N of `DIRECTORY/file`.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use fastrand::Rng;

use super::{Tried, WRITE_BYTES, finish, found, tried};
use crate::contents::hash;
use crate::history::Outcome;
use crate::plan::pick;

const FILE: &str = "file";
const SEGMENT_BYTES: usize = 4 << 20;
/// Sizes of writes: whole blocks, parts of blocks, and more than a request holds.
const PIECE_BYTES: [usize; 4] = [WRITE_BYTES, 1 << 20, 300_007, SEGMENT_BYTES];

/// The offset and the bytes of a segment.
fn segment(name: &str) -> (u64, Vec<u8>) {
    let number = name.rsplit('/').next().and_then(|number| number.parse::<u64>().ok());
    let mut bytes = vec![0; SEGMENT_BYTES];
    Rng::with_seed(hash(name)).fill(&mut bytes);
    // The first half compresses.
    bytes[..SEGMENT_BYTES / 2].chunks_mut(1024).for_each(|line| line[64..].fill(b' '));
    (number.expect("the workload numbers them") * SEGMENT_BYTES as u64, bytes)
}

pub(super) fn write(path: &Path, name: &str, sync: bool) -> Tried<()> {
    let (offset, bytes) = segment(name);
    if offset == 0 {
        tried("mkdir", fs::create_dir(path.with_file_name("")))?;
    }
    let file = File::options().write(true).create_new(offset == 0).open(path.with_file_name(FILE));
    let mut file = tried("open", file)?;
    tried("lseek", file.seek(SeekFrom::Start(offset)))?;
    for piece in bytes.chunks(pick(&mut Rng::with_seed(hash(name)), &PIECE_BYTES)) {
        tried("write", file.write_all(piece))?;
    }
    finish(file, sync)
}

pub(super) fn compare(path: &Path, name: &str) -> Tried<Outcome> {
    let ((offset, bytes), mut read) = (segment(name), Vec::with_capacity(SEGMENT_BYTES));
    if let Some(mut file) = found("open", File::open(path.with_file_name(FILE)))? {
        tried("lseek", file.seek(SeekFrom::Start(offset)))?;
        tried("read", file.take(SEGMENT_BYTES as u64).read_to_end(&mut read))?;
    }
    Ok(match read.iter().zip(&bytes).position(|(read, written)| read != written) {
        Some(at) => Outcome::Garbled(format!("byte {at} of {} was never written", read.len())),
        None if read.len() == SEGMENT_BYTES => Outcome::Whole,
        None => Outcome::Partial(format!("it has {} of {SEGMENT_BYTES} bytes", read.len())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_wrong_end_is_found_in_its_segment() {
        let (dir, names) = (tempfile::tempdir().expect("a folder"), ["large/0", "large/1"]);
        let compared = || names.map(|it| compare(&dir.path().join(it), it).expect("it is read"));
        assert!(matches!(compared(), [Outcome::Partial(_), Outcome::Partial(_)]));
        for name in names {
            write(&dir.path().join(name), name, false).expect("it is written");
        }
        assert_eq!(compared(), [Outcome::Whole, Outcome::Whole]);
        let file = File::options().write(true).open(dir.path().join("large/file")).expect("a file");
        file.set_len(2 * SEGMENT_BYTES as u64 - 8).expect("it can be cut");
        assert!(matches!(compared(), [Outcome::Whole, Outcome::Partial(_)]));
        file.set_len(2 * SEGMENT_BYTES as u64).expect("it can grow");
        assert!(matches!(compared(), [Outcome::Whole, Outcome::Garbled(_)]));
    }
}
