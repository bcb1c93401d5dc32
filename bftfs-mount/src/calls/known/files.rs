//! The names under which the kernel has other files than directories.
//!
//! Something may be mounted on such a name, and a lookup does not tell what the kernel has there.

use std::collections::{HashMap, VecDeque};

use bftfs_fs::Ino;

use super::Place;

/// The most names that are kept of one file. The kernel drops names without telling.
const NAMES_MAX: usize = 1024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// How often the kernel was told of each, and its names, the latest last.
    told: HashMap<Ino, (u64, VecDeque<Place>)>,
    places: HashMap<Place, Ino>,
}

impl Files {
    pub(super) fn at(&self, place: &Place) -> Option<Ino> {
        self.places.get(place).copied()
    }

    /// The kernel is about to be told of a file.
    pub(super) fn found(&mut self, ino: Ino, place: Option<Place>) {
        self.told.entry(ino).or_default().0 += 1;
        if let Some(place) = place.filter(|place| self.at(place) != Some(ino)) {
            self.put(place, Some(ino));
        }
    }

    /// Puts a file or nothing into a place, and returns what was there.
    pub(super) fn put(&mut self, place: Place, ino: Option<Ino>) -> Option<Ino> {
        let former = self.places.remove(&place);
        if let Some((_, names)) = former.and_then(|former| self.told.get_mut(&former)) {
            names.retain(|name| *name != place);
        }
        if let Some(ino) = ino
            && let Some((_, names)) = self.told.get_mut(&ino)
        {
            if names.len() == NAMES_MAX {
                names.pop_front().inspect(|oldest| _ = self.places.remove(oldest));
            }
            // Nearly all files have one name.
            names.reserve_exact(1);
            names.push_back(place.clone());
            self.places.insert(place, ino);
        }
        former
    }

    /// The kernel forgets so many answers with this file.
    pub(super) fn forget(&mut self, ino: Ino, answers: u64) {
        let Some((told, names)) = self.told.get_mut(&ino) else { return };
        *told = told.saturating_sub(answers);
        if *told == 0 {
            for name in names {
                self.places.remove(name);
            }
            self.told.remove(&ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Node;
    use super::*;

    #[test]
    fn names_are_bounded_and_go_with_their_file() {
        let (mut files, name) = (Files::default(), |n: usize| (Node(1), n.to_string().into()));
        (0..=NAMES_MAX).for_each(|n| files.found(Ino(7), Some(name(n))));
        files.found(Ino(8), Some(name(1)));
        assert_eq!([0, 1, 2].map(|n| files.at(&name(n))), [None, Some(Ino(8)), Some(Ino(7))]);
        files.forget(Ino(7), NAMES_MAX as u64);
        assert_eq!(files.places.len(), NAMES_MAX);
        files.forget(Ino(7), 1);
        assert_eq!(
            (files.told.len(), files.places.len(), files.at(&name(1))),
            (1, 1, Some(Ino(8)))
        );
    }
}
