//! A bucket in memory, which may be down, full, rotten, or lose its answers and latest objects.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bftfs_store::bucket::{BucketCalls, BucketError, Buckets, NamePage, OpenBucket};
use bftfs_store::encryption::STORED_UNIT_BYTES;
use bftfs_store::runtime::Runtime;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::device::SimDevice;

/// How a bucket fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Down,
    /// It takes no new object.
    Full,
    /// Changes take effect, but their answers are lost.
    Mute,
}

#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// Reads of these bytes fail, as with a server that has checksums of its own.
    pub(super) unreadable: BTreeMap<String, u64>,
    pub(super) outage: Option<Outage>,
    /// Whether the settings have `encrypt = true`, and whether the data directory ever met that.
    pub(super) has_line: bool,
    pub(super) forbids_plain: bool,
    nonces: BTreeSet<[u8; 12]>,
    /// The clock of the present process, and when each object that it has put will be durable.
    clock: Option<Arc<dyn Runtime>>,
    unsettled: Vec<(String, u128)>,
}

impl Server {
    pub(super) fn follow_clock(&mut self, clock: Arc<dyn Runtime>) {
        (self.clock, self.unsettled) = (Some(clock), Vec::new());
    }

    fn nanos(&self) -> u128 {
        self.clock.as_ref().map_or(0, |clock| clock.now().mono.0.into())
    }

    /// C9: once encryption is on, nothing arrives in plain, and no nonce arrives twice.
    fn check_secrecy(&mut self, name: &str, bytes: &[u8]) {
        if self.forbids_plain {
            // The header of a block of 32 KiB.
            let has_header = bytes.windows(8).take(1 << 16).any(|it| it == b"\x01\0\0\0\0\x80\0\0");
            assert!(name.ends_with("-e1.pack") && !has_header, "C9: {name} is plain");
            for nonce in bytes.chunks(STORED_UNIT_BYTES).filter_map(<[u8]>::first_chunk) {
                assert!(self.nonces.insert(*nonce), "C9: {name} repeats a nonce");
            }
        }
    }

    /// The server loses the objects that have not settled. That is no fault of a bucket (C3).
    pub(super) fn lose_power(&mut self) {
        let now = self.nanos();
        for (name, _) in self.unsettled.drain(..).filter(|(_, until)| now < *until) {
            self.objects.remove(&name);
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct SimBucket {
    server: Arc<Mutex<Server>>,
    /// A machine without power makes no call.
    caller: SimDevice,
    settle: Duration,
}

impl SimBucket {
    pub(super) fn new(caller: SimDevice, settle: Duration) -> Self {
        Self { server: Arc::default(), caller, settle }
    }

    pub(super) fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock()
    }

    fn fail_if(&self, outages: &[Outage]) -> Result<(), BucketError> {
        let fails = self.server().outage.is_some_and(|outage| outages.contains(&outage));
        if fails || self.caller.files().is_off {
            Err(BucketError::unavailable("503"))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for SimBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated bucket")
    }
}

impl Buckets for SimBucket {
    fn open(&self, _: &Path) -> io::Result<OpenBucket> {
        Ok(OpenBucket {
            objects: Arc::new(self.clone()),
            settle: self.settle,
            // Nothing in some runs, and seconds in others.
            keep_dead: (4 * self.settle).min(Duration::from_secs(5)),
            scrub_bytes_per_second: 1 << 20,
            encrypt: self.server().has_line,
        })
    }
}

impl BucketCalls for SimBucket {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.server().check_secrecy(name, &bytes);
        self.fail_if(&[Outage::Down, Outage::Full])?;
        let until = self.server().nanos() + self.settle.as_nanos();
        self.server().unsettled.push((name.into(), until));
        self.server().unreadable.remove(name);
        self.server().objects.insert(name.into(), bytes);
        self.fail_if(&[Outage::Mute])
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.fail_if(&[Outage::Down])?;
        let bytes = self.server().objects.get(name).cloned().ok_or_else(BucketError::absent)?;
        if self.server().unreadable.get(name).is_some_and(|at| range.contains(at)) {
            return Err(BucketError::Broken("500".into()));
        }
        let [start, end] =
            [range.start, range.end].map(|at| usize::try_from(at).expect("it is small"));
        (end <= bytes.len()).then(|| bytes.slice(start..end)).ok_or_else(BucketError::short)
    }

    fn list_page(&self, tag: &str, _: Option<String>) -> Result<NamePage, BucketError> {
        self.fail_if(&[Outage::Down])?;
        let own = |name: &String| Some(name.strip_prefix(tag)?.strip_prefix('/')?.to_owned());
        let objects = self.server().objects.keys().filter_map(own).zip(repeat((0, 0, 0))).collect();
        Ok(NamePage { objects, next: None })
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.fail_if(&[Outage::Down])?;
        self.server().objects.remove(name);
        self.fail_if(&[Outage::Mute])
    }
}
