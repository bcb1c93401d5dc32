//! What is written. It follows from an id or a path, so that a reader can tell whether bytes were
//! ever written.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use fastrand::Rng;

use crate::history::Outcome;

/// Bytes of a register's file: more than a page, and one request.
const VALUE_BYTES: usize = 6000;
/// The directories of a tree, parents first.
pub(crate) const TREE_DIRECTORIES: [&str; 3] = ["src", "src/deep", "data"];

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn line(id: u32, bytes: usize) -> Vec<u8> {
    let mut line: Vec<u8> = format!("{id} ").bytes().cycle().take(bytes - 1).collect();
    line.push(b'\n');
    line
}

fn id_of(line: &[u8]) -> Option<u32> {
    str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?.parse().ok()
}

/// An entry of a log.
pub(crate) fn record(id: u32) -> Vec<u8> {
    line(id, 16 + id as usize * 37 % 300)
}

/// The contents of a register.
pub(crate) fn value(id: u32) -> Vec<u8> {
    line(id, VALUE_BYTES)
}

pub(crate) fn parse_log(bytes: &[u8]) -> Outcome {
    let mut ids = Vec::new();
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        match id_of(line).filter(|id| record(*id) == line) {
            Some(id) => ids.push(id),
            None => {
                return Outcome::Garbled(format!("after {} records: {}", ids.len(), show(line)));
            }
        }
    }
    Outcome::List(ids)
}

pub(crate) fn parse_value(bytes: &[u8]) -> Outcome {
    match id_of(bytes).filter(|id| value(*id) == bytes) {
        None if !bytes.is_empty() => Outcome::Garbled(show(bytes)),
        id => Outcome::Value(id),
    }
}

fn show(bytes: &[u8]) -> String {
    format!("{} bytes that begin \"{}\"", bytes.len(), bytes[..bytes.len().min(24)].escape_ascii())
}

/// A file of a tree.
pub(crate) struct Source {
    /// Relative to the top of the tree.
    pub(crate) name: String,
    pub(crate) size: usize,
    seed: u64,
}

impl Source {
    /// The files of the tree at `path`: 2.3 MiB on average, most of it in four of them.
    pub(crate) fn tree(path: &str) -> Vec<Self> {
        let mut random = Rng::with_seed(hash(path));
        let file = |number: usize| Self {
            name: format!("{}/f{number}", TREE_DIRECTORIES[number % TREE_DIRECTORIES.len()]),
            size: random.usize(if number.is_multiple_of(4) { 100_000..1_100_000 } else { 0..9000 }),
            seed: random.u64(..),
        };
        (0..14).map(file).collect()
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.size];
        Rng::with_seed(self.seed).fill(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_written_is_understood() {
        let log = [record(7), record(12)].concat();
        assert_eq!(parse_log(&log), Outcome::List(vec![7, 12]));
        assert_eq!(parse_value(&value(3)), Outcome::Value(Some(3)));
        assert_eq!(parse_value(b""), Outcome::Value(None));
        let hole = [vec![0; record(7).len()], record(12)].concat();
        let mixed = [&value(3)[..4096], &value(4)[4096..]].concat();
        for wrong in [parse_log(&hole), parse_log(&log[..log.len() - 1]), parse_value(&mixed)] {
            assert!(matches!(wrong, Outcome::Garbled(_)), "{wrong:?}");
        }
    }
}
