//! What a batch changed, so that a fast read can name the last batch on which it depends.

use alloc::vec::Vec;

use crate::caching::Caching;
use crate::types::{Object, Wall};

/// What one batch changed.
#[derive(Debug)]
pub(super) struct Changes {
    /// The agreed time before the batch.
    after: Wall,
    /// The agreed time after it.
    until: Wall,
    /// Sorted, and without duplicates.
    objects: Vec<Object>,
    /// It may have changed answers that name none of these objects.
    concerns_all: bool,
}

impl Changes {
    /// A batch changed these objects between these two agreed times.
    pub(super) fn new(
        service: &impl Caching,
        (after, until): (Wall, Wall),
        mut objects: Vec<Object>,
    ) -> Self {
        objects.sort_unstable();
        objects.dedup();
        let concerns_all = objects.iter().any(|&it| it == Object::ALL || service.hides_others(it));
        Self { after, until, objects, concerns_all }
    }

    pub(super) fn objects(&self) -> &[Object] {
        &self.objects
    }

    /// Whether the batch may have changed an answer that has this version and names these objects,
    /// which are sorted.
    ///
    /// The version alone does not tell: a service may give a change an earlier time than its batch
    /// has. But it covers what belongs to no object.
    pub(super) fn concern(&self, version: Wall, read: &[Object]) -> bool {
        let changed = &self.objects[..];
        let (few, many) =
            if read.len() < changed.len() { (read, changed) } else { (changed, read) };
        self.concerns_all
            || (self.after < version && version <= self.until)
            || few.iter().any(|object| many.binary_search(object).is_ok())
    }
}
