//! All that a data directory needs of its machine.

use std::sync::Arc;

use crate::bucket::Buckets;
use crate::disk::Disk;
use crate::runtime::Runtime;
use crate::table::IndexTables;

/// A directory on a real or a simulated machine.
#[derive(Clone, Debug)]
pub struct Site {
    /// Its files.
    pub disk: Disk,
    /// Opens its index table.
    pub tables: Arc<dyn IndexTables>,
    /// Opens its bucket. Without this, cold packs are refused.
    pub buckets: Option<Arc<dyn Buckets>>,
    /// Tells the time, and runs its tasks.
    pub runtime: Arc<dyn Runtime>,
}

impl Site {
    /// The site of a subdirectory.
    #[must_use]
    pub fn sub(&self, name: &str) -> Self {
        Self { disk: self.disk.sub(name), ..self.clone() }
    }
}
