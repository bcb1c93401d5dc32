//! Files that are read again while the links run: certificates and the cluster file. Their disk or
//! network file system may hang, and the network's thread must not hang with it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use tracing::warn;

/// How long a read is waited for. It is a small part of the time in which a recall is answered.
const PATIENCE: Duration = Duration::from_millis(250);

/// The reads that took too long, by their files.
#[derive(Debug)]
pub struct Reread<T>(Mutex<BTreeMap<PathBuf, Receiver<T>>>);

impl<T: Send + 'static> Reread<T> {
    /// No read is under way.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "a static needs a constant")]
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Calls `read` on a thread that can be left behind. If it takes too long, this returns what
    /// the last late read gave, if anything. While such a read hangs, it returns `None` at once.
    pub fn get(&self, path: &Path, read: impl FnOnce(&Path) -> T + Send + 'static) -> Option<T> {
        let mut late = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = match late.get(path).map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return None,
            earlier => earlier.and_then(Result::ok),
        };
        late.remove(path);
        let ((done, result), own) = (mpsc::channel(), path.to_owned());
        let thread = thread::Builder::new().name("reread".into());
        thread.spawn(move || drop(done.send(read(&own)))).ok()?;
        let fresh = result.recv_timeout(PATIENCE).ok();
        if fresh.is_none() {
            warn!("{} is slow to read: what it had before is used meanwhile", path.display());
            late.insert(path.to_owned(), result);
        }
        fresh.or(earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_hangs_has_one_reader_whose_late_result_counts() {
        let (reads, path) = (Reread::new(), Path::new("file"));
        let ((resume, first), (_never, second)) = (mpsc::channel(), mpsc::channel());
        assert_eq!(reads.get(path, move |_| first.recv().ok()), None);
        assert_eq!(reads.get(path, |_| Some(2)), None);
        resume.send(1).unwrap();
        let second = std::sync::Arc::new(Mutex::new(second));
        let hang = || {
            let second = second.clone();
            reads.get(path, move |_| second.lock().unwrap().recv().ok())
        };
        assert_eq!(std::iter::repeat_with(hang).flatten().next(), Some(Some(1)));
    }
}
