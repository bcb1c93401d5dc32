//! Keeping `prune` apart from other commands, without conditional writes and without a clock.
//!
//! A command writes an object to `locks/`, and then lists them all. Of two commands, at least the
//! later one sees the other, and steps back. Locks are empty, so that a full bucket takes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use anyhow::{bail, ensure};
use bftfs_store::bucket::BucketError;
use bytes::Bytes;
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag::register_conditional_default;
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use tracing::warn;

use super::holder;
use super::retry::Retrying;
use crate::tools::backup::folder::Access;

const LOCKS: &str = "locks";
/// A command that waited for ever would keep its timer from starting the next backup.
const WAIT_MAX: Duration = Duration::from_mins(10);
/// Pauses are random, so that two commands do not meet again.
const PAUSE_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Lock {
    pub(super) bucket: Retrying,
    /// The object that may exist. No change is under way while this is free.
    own: Mutex<Option<String>>,
}

impl Lock {
    pub(super) fn new(bucket: Retrying) -> Arc<Self> {
        Arc::new(Self { bucket, own: Mutex::default() })
    }

    /// Waits for commands that cannot run at the same time.
    pub(super) fn acquire(&self, access: Access) -> anyhow::Result<()> {
        if access == Access::List {
            return Ok(());
        }
        let mut waited = Duration::ZERO;
        while let Some(other) = self.attempt(access)? {
            self.release(&mut self.own.lock());
            let advice = format!(
                "another command has the lock {}. If it no longer runs, remove that with \
                 `bftfs-node backup unlock`",
                other.escape_debug()
            );
            ensure!(waited < WAIT_MAX, advice);
            if waited.is_zero() {
                eprintln!("waiting, because {advice}");
            }
            let pause = Duration::from_millis(1 + holder::random() % PAUSE_MS_MAX);
            (self.bucket.pause)(pause);
            waited += pause;
        }
        Ok(())
    }

    /// Returns a lock that is in the way.
    fn attempt(&self, access: Access) -> anyhow::Result<Option<String>> {
        let (bucket, name, mut own) = (&self.bucket, holder::new_name(access), self.own.lock());
        let key = format!("{LOCKS}/{name}");
        match bucket.repeat(("write", &key), || bucket.objects.put(&key, Bytes::new())) {
            Err(why) if access == Access::Read => {
                warn!("reading without a lock, so a `prune` meanwhile looks like damage: {why}");
                return Ok(None);
            }
            outcome => outcome?,
        }
        *own = Some(name.clone());
        let mut others = bucket.list(LOCKS)?;
        ensure!(
            others.remove(&name).is_some(),
            "the server does not list an object that it has just stored, so no lock is safe \
             there: use a server with consistent listings"
        );
        // One wrong answer must not let `prune` run beside a backup.
        others.extend(bucket.list(LOCKS)?.into_iter().filter(|(other, _)| *other != name));
        for other in others.into_keys() {
            if holder::is_running(&other) == Some(false) {
                self.release(&mut Some(other));
            } else if !(holder::is_shared(&name) && holder::is_shared(&other)) {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Makes a change, unless somebody has taken this command for dead and removed its lock.
    pub(super) fn change(
        &self,
        what: (&str, &str),
        call: impl Fn() -> Result<(), BucketError>,
    ) -> Result<(), BucketError> {
        let own = self.own.lock();
        self.bucket.require(what, || {
            let locks = self.bucket.list(LOCKS)?;
            if own.as_ref().is_some_and(|own| locks.contains_key(own)) {
                return call();
            }
            let why = "the lock of this command was removed meanwhile: run it again".into();
            Err(BucketError::Refused(why))
        })
    }

    fn release(&self, name: &mut Option<String>) {
        if let Some(Err(why)) = name.take().map(|name| delete(&self.bucket, &name)) {
            warn!("a lock stays, which `bftfs-node backup unlock` removes: {why}");
        }
    }

    /// Ctrl-C, a hangup and a shutdown wait for the present change, and leave no lock. A second
    /// signal ends the process at once, except SIGHUP, which both the shell and the kernel send.
    pub(super) fn release_on_signal(self: &Arc<Self>) -> io::Result<()> {
        let (lock, is_ending) = (Arc::downgrade(self), Arc::new(AtomicBool::new(false)));
        for signal in [SIGINT, SIGTERM] {
            register_conditional_default(signal, is_ending.clone())?;
        }
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        if ends_on_hangup() {
            signals.add_signal(SIGHUP)?;
        }
        let end = move || {
            let Some(signal) = signals.forever().next() else { return Ok(()) };
            is_ending.store(true, Ordering::SeqCst);
            let Some(lock) = lock.upgrade() else { return emulate_default_handler(signal) };
            let mut own = lock.own.lock();
            lock.release(&mut own);
            emulate_default_handler(signal)
        };
        thread::Builder::new().name("signals".into()).spawn(end).map(drop)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.release(&mut self.own.lock());
    }
}

/// A handler would undo nohup(1). Asking sigaction(2) needs `unsafe`.
fn ends_on_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) == 0)
}

fn delete(bucket: &Retrying, name: &str) -> Result<(), BucketError> {
    let key = format!("{LOCKS}/{name}");
    bucket.repeat(("delete", &key), || bucket.objects.delete(&key))
}

/// Removes the locks of other commands, and returns those that are left.
pub(super) fn remove(bucket: &Retrying, names: &[String]) -> anyhow::Result<Vec<String>> {
    let locks = bucket.list(LOCKS)?;
    if let Some(name) = names.iter().find(|name| !locks.contains_key(*name)) {
        let bucket = &bucket.objects;
        bail!("there is no lock {name:?} in {bucket}: give no name to see the locks");
    }
    if let Some(name) = names.iter().find(|name| holder::is_running(name) == Some(true)) {
        bail!("the process of the lock {name:?} still runs on this machine: end it, or let it end");
    }
    names.iter().try_for_each(|name| delete(bucket, name))?;
    Ok(locks.into_keys().filter(|lock| !names.contains(lock)).collect())
}
