//! The files that threads looked up and have not used yet.
//!
//! Linux looks up a file in one request and uses it in the next. If the file loses its last name in
//! between, a local file system still has it; here it would be gone (ESTALE), and the kernel
//! repeats the lookup only once. So the last lookup of each thread is remembered until its next
//! request. An unlink in that time has the file kept for a moment, and attributes of a file that is
//! gone are answered from the lookup.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, Ino};
use bytes::Bytes;
use parking_lot::Mutex;

use super::Requester;

/// How long a thread may take from a lookup to using the file.
const LIFETIME: Duration = Duration::from_secs(1);
/// The most threads whose lookups are remembered.
const THREADS_MAX: usize = 1024;

/// The last lookup of each thread.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    threads: Mutex<BTreeMap<u32, Lookup>>,
}

#[derive(Clone, Debug)]
struct Lookup {
    since: Instant,
    parent: Ino,
    name: Bytes,
    found: Option<Attributes>,
    /// The thread has sent another request since.
    used: bool,
}

impl Lookups {
    /// A thread looks up a name. Threads of other PID namespaces cannot be told apart.
    pub(super) fn start(&self, process: Requester, parent: Ino, name: &Bytes) {
        if process.pid == 0 {
            return;
        }
        let now = Instant::now();
        let mut threads = self.threads.lock();
        if threads.len() >= THREADS_MAX {
            threads.retain(|_, lookup| now.duration_since(lookup.since) < LIFETIME);
        }
        if threads.len() < THREADS_MAX {
            let name = name.clone();
            threads
                .insert(process.pid, Lookup { since: now, parent, name, found: None, used: false });
        }
    }

    /// The answer to the lookup of a thread.
    pub(super) fn found(&self, process: Requester, attributes: Option<Attributes>) {
        if let Some(lookup) = self.threads.lock().get_mut(&process.pid) {
            lookup.found = attributes;
            lookup.used |= attributes.is_none();
        }
    }

    /// A thread sends a request: it uses what it looked up before.
    pub(super) fn used(&self, process: Requester) {
        if let Some(lookup) = self.threads.lock().get_mut(&process.pid) {
            lookup.used = true;
        }
    }

    /// A thread asks for the attributes of what it found: it may still be about to open it.
    pub(super) fn examined(&self, process: Requester, ino: Ino) {
        let mut threads = self.threads.lock();
        let lookup = threads.get_mut(&process.pid);
        let lookup = lookup.filter(|lookup| lookup.found.is_some_and(|found| found.ino == ino));
        lookup.into_iter().for_each(|lookup| lookup.used = false);
    }

    /// A thread has opened what it found, or removed it.
    pub(super) fn end(&self, process: Requester) {
        self.threads.lock().remove(&process.pid);
    }

    /// Whether a thread has found this file and is about to use it.
    pub(super) fn is_sought(&self, ino: Ino) -> bool {
        self.threads.lock().values().any(|lookup| {
            !lookup.used
                && lookup.found.is_some_and(|found| found.ino == ino)
                && lookup.since.elapsed() < LIFETIME
        })
    }

    /// Whether another thread than that of `process` has just found this file, or may be about to.
    pub(super) fn may_use(&self, process: Requester, ino: Ino) -> bool {
        self.threads.lock().iter().any(|(thread, lookup)| {
            *thread != process.pid
                && lookup.found.map_or(!lookup.used, |found| found.ino == ino)
                && lookup.since.elapsed() < LIFETIME
        })
    }

    /// Whether another thread than that of `process` is about to use the file with this name.
    pub(super) fn is_awaited(&self, process: Requester, parent: Ino, name: &[u8]) -> bool {
        self.any_other(process, parent, name, |lookup| !lookup.used)
    }

    /// Whether another thread has just looked up this name, and perhaps begun to use the file.
    pub(super) fn is_recent(&self, process: Requester, parent: Ino, name: &[u8]) -> bool {
        self.any_other(process, parent, name, |_| true)
    }

    fn any_other(
        &self,
        process: Requester,
        parent: Ino,
        name: &[u8],
        is_meant: impl Fn(&Lookup) -> bool,
    ) -> bool {
        self.threads.lock().iter().any(|(thread, lookup)| {
            *thread != process.pid
                && is_meant(lookup)
                && (lookup.parent, &lookup.name[..]) == (parent, name)
                && lookup.since.elapsed() < LIFETIME
        })
    }

    /// The name by which `process` has just looked up a file, and the attributes that it had.
    pub(super) fn last(&self, process: Requester, ino: Ino) -> Option<(Ino, Bytes, Attributes)> {
        let threads = self.threads.lock();
        let lookup = threads.get(&process.pid)?;
        let found = lookup.found.filter(|found| found.ino == ino)?;
        let is_recent = lookup.since.elapsed() < LIFETIME;
        is_recent.then(|| (lookup.parent, lookup.name.clone(), found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn thread(pid: u32) -> Requester {
        Requester { pid, uid: 0, gid: 0 }
    }

    #[test]
    fn a_name_is_awaited_until_its_thread_sends_another_request() {
        let lookups = Lookups::default();
        let name = Bytes::from_static(b"f");
        lookups.start(thread(7), Ino(1), &name);
        assert!(lookups.is_awaited(thread(8), Ino(1), b"f"));
        assert!(!lookups.is_awaited(thread(7), Ino(1), b"f"), "the thread removes what it found");
        assert!(!lookups.is_awaited(thread(8), Ino(2), b"f"));
        assert!(!lookups.is_awaited(thread(8), Ino(1), b"g"));
        lookups.used(thread(7));
        assert!(!lookups.is_awaited(thread(8), Ino(1), b"f"));
        assert!(lookups.is_recent(thread(8), Ino(1), b"f"));
        assert!(!lookups.is_recent(thread(7), Ino(1), b"f"));
        lookups.start(thread(7), Ino(1), &name);
        lookups.found(thread(7), None);
        assert!(!lookups.is_awaited(thread(8), Ino(1), b"f"), "it does not exist");
    }

    #[test]
    fn memory_is_bounded() {
        let lookups = Lookups::default();
        for pid in 0..3000 {
            lookups.start(thread(pid), Ino(1), &Bytes::new());
        }
        // Fewer if this took so long that the first ones expired.
        let remembered = lookups.threads.lock().len();
        assert!((1..=THREADS_MAX).contains(&remembered), "{remembered}");
    }
}
