//! Lists a directory in which programs make many files, so that the cache knows its absent names.
//!
//! Linux looks each name up before it creates it. The listing travels while the new file is being
//! written, so nothing waits for it (`fs/src/caching/absent.rs`).

use alloc::collections::BTreeMap;

use bftfs_fs::{Errno, Ino, Operation, READDIR_BYTES_MAX, Touch};
use bftfs_proto::client::How;
use bftfs_proto::types::Mono;

use super::jobs::Job;
use super::order::Name;
use super::{Answer, Pending, Step, call_of};

/// The most directories whose misses are counted.
const DIRECTORIES_MAX: usize = 256;
/// The bytes of a listing that each miss pays for.
const MISS_BYTES: u32 = 16 << 10;
/// After so long without a miss, the count of a directory begins again, in nanoseconds.
const PAUSE_NANOS: u64 = 5_000_000_000;

/// The creates whose lookups have waited for the replicas.
#[derive(Debug, Default)]
pub(super) struct Misses {
    last: Option<Name>,
    /// How many there were, and until when they count.
    by_directory: BTreeMap<Ino, (u32, Mono)>,
}

impl Step<'_> {
    /// The operation of a job has its answer.
    pub(super) fn count_miss(&mut self, job: &Job, answer: &Answer) {
        let (misses, now) = (&mut self.session.misses, self.session.now);
        if let (Operation::Lookup { parent, name }, Ok(Err(Errno::ENOENT))) =
            (&job.call.operation, answer)
        {
            // cp looks first, so the lookup of its create is answered by the cache.
            if job.has_waited && job.policy.caches && !job.policy.is_strict {
                misses.last = Some((*parent, name.clone()));
            }
        } else if let (Operation::Create { parent, name, .. }, Ok(Ok(_))) =
            (&job.call.operation, answer)
            && let Some((ino, _)) = misses.last.take_if(|last| (last.0, &last.1) == (*parent, name))
            && !self.behind.owns(ino)
        {
            if misses.by_directory.len() >= DIRECTORIES_MAX {
                misses.by_directory.clear();
            }
            let (count, until) = misses.by_directory.entry(ino).or_default();
            *count = if now < *until { count.saturating_add(1) } else { 1 };
            *until = now.after(PAUSE_NANOS);
            // It may be too large, or others may keep changing it. So the attempts become rare.
            if *count > 1 && count.is_power_of_two() {
                let bytes_max = count.saturating_mul(MISS_BYTES).min(READDIR_BYTES_MAX);
                let (cookie, plus, touch) = (0, false, Touch::Never);
                let list = Operation::Readdir { ino, cookie, bytes_max, plus, touch };
                self.ask(Pending::Nothing, call_of(&job.call.credentials, list), How::Guess);
            }
        }
    }
}
