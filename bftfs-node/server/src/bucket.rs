//! An S3 bucket for cold packs or backups, or a directory on slow disks for cold packs.
//!
//! Nothing here verifies bytes. The callers do, by their digests.

mod answers;
mod backups;
mod credentials;
mod directory;
mod http;
mod s3;
mod settings;
#[cfg(test)]
mod tests;
mod versions;

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use bftfs_store::bucket::{BucketCalls, BucketError, NamePage, OpenBucket, VersionPage};
use bytes::Bytes;
use nix::sys::signal::{SigSet, Signal};
use parking_lot::RwLock;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::time::timeout;

pub use self::backups::BackupSettings;
use self::directory::Directory;
use self::s3::S3;
pub use self::settings::ColdSettings;
use self::settings::Place;

/// The time that a call may take, apart from that for its bytes.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A slower call fails. At this rate, 64 MiB take 17 minutes.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// A disk that hangs blocks at most so many threads.
const DISK_THREADS_MAX: usize = 32;

impl ColdSettings {
    pub(crate) fn open(&self) -> anyhow::Result<OpenBucket> {
        let Self { settle, keep_dead, scrub_bytes_per_second, .. } = *self;
        let (objects, encrypt) = (Arc::new(Bucket::open(self)?), self.encrypts());
        Ok(OpenBucket { objects, settle, keep_dead, scrub_bytes_per_second, encrypt })
    }
}

enum Backend {
    Directory(Directory),
    S3(S3),
}

/// An S3 bucket or a directory, with a thread for its calls.
pub struct Bucket {
    place: String,
    backend: Arc<Backend>,
    timeout: Duration,
    /// Whether errors name the call. Backups do that themselves, where it is not clear already.
    names_calls: bool,
    runtime: Handle,
    /// The runtime ends, and drops its tasks, when this sender is dropped.
    running: RwLock<Option<oneshot::Sender<()>>>,
}

impl Bucket {
    /// Prepares for the calls of cold packs. It touches neither the network nor the directory.
    pub fn open(ColdSettings { place, .. }: &ColdSettings) -> anyhow::Result<Self> {
        let backend = match place {
            Place::Directory(path) => Directory::new(path).map(Backend::Directory),
            Place::S3(server) => S3::for_cold_packs(server).map(Backend::S3),
        };
        Self::start(place, backend.with_context(|| format!("cannot use {place}"))?)
    }

    fn start(place: &Place, backend: Backend) -> anyhow::Result<Self> {
        let (running, ended) = oneshot::channel();
        let runtime = start_runtime(ended).context("cannot start the thread for the bucket")?;
        let (place, backend, running) = (place.to_string(), backend.into(), Some(running).into());
        Ok(Self { place, backend, timeout: TIMEOUT, names_calls: true, runtime, running })
    }

    /// The caller does the first step, in which an upload is hashed. On the thread that all calls
    /// share, that would delay reads.
    fn begin(&self, task: impl Future<Output = bool> + Send + 'static) {
        let (mut task, _inside) = (Box::pin(task), self.runtime.enter());
        let running = self.running.read();
        if running.is_some()
            && task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
        {
            self.runtime.spawn(task);
        }
    }

    fn call<T: Send + 'static, F: Future<Output = Result<T, BucketError>> + Send + 'static>(
        &self,
        verb: &str,
        name: &str,
        bytes: u64,
        work: impl FnOnce(Arc<Backend>, String) -> F,
    ) -> Result<T, BucketError> {
        let limit = self.timeout + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let late = move |_| Err(BucketError::Unavailable(format!("timed out after {limit:?}")));
        let (work, (done, outcome)) = (work(self.backend.clone(), name.into()), mpsc::channel());
        self.begin(
            async move { done.send(timeout(limit, work).await.unwrap_or_else(late)).is_ok() },
        );
        let stopping = |_| Err(BucketError::unavailable("the replica is stopping"));
        match outcome.recv().unwrap_or_else(stopping) {
            Err(error) if self.names_calls => {
                Err(error.reworded(|why| format!("cannot {verb} {name} in {self}: {why}")))
            }
            outcome => outcome,
        }
    }
}

impl BucketCalls for Bucket {
    fn expect_tag(&self, tag: &str) {
        if let Backend::Directory(directory) = &*self.backend {
            directory.expect_tag(tag);
        }
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.call("write", name, bytes.len() as u64, |backend, name| async move {
            match &*backend {
                Backend::Directory(directory) => directory.put(&name, bytes).await,
                Backend::S3(s3) => s3.put(&name, bytes).await,
            }
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let asked = range.end.saturating_sub(range.start);
        self.call("read", name, asked, |backend, name| async move {
            match &*backend {
                _ if asked == 0 => Ok(Bytes::new()),
                Backend::Directory(directory) => directory.get(&name, range).await,
                Backend::S3(s3) => s3.get(&name, range).await,
            }
        })
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.call("delete", name, 0, |backend, name| async move {
            match &*backend {
                Backend::Directory(directory) => directory.delete(&name).await,
                Backend::S3(s3) => s3.delete(&name).await,
            }
        })
    }

    fn list_page(&self, folder: &str, from: Option<String>) -> Result<NamePage, BucketError> {
        self.call("list", folder, 0, |backend, folder| async move {
            match &*backend {
                Backend::Directory(directory) => directory.list_page(&folder).await,
                Backend::S3(s3) => s3.list_page(&folder, from).await,
            }
        })
    }

    fn list_folders(&self, from: Option<String>) -> Result<NamePage, BucketError> {
        self.call("list", "the cold names", 0, |backend, _| async move {
            match &*backend {
                Backend::Directory(directory) => directory.list_folders().await,
                Backend::S3(s3) => s3.list_folders(from).await,
            }
        })
    }

    fn list_versions(&self, from: Option<(String, String)>) -> Result<VersionPage, BucketError> {
        self.call("list", "the versions", 0, |backend, _| async move {
            match &*backend {
                Backend::Directory(_) => Ok(VersionPage::default()),
                Backend::S3(s3) => s3.list_versions(from).await,
            }
        })
    }

    fn close(&self) {
        self.running.write().take();
    }
}

/// The thread makes and drops the runtime, since the caller may be inside another.
fn start_runtime(ended: oneshot::Receiver<()>) -> anyhow::Result<Handle> {
    let (started, handle) = mpsc::channel();
    thread::Builder::new().name("bucket".into()).spawn(move || {
        let mut builder = runtime::Builder::new_current_thread();
        builder.enable_all().thread_name("bucket-disk").max_blocking_threads(DISK_THREADS_MAX);
        // SIGPIPE ends a tool, and writev(2) raises it here if the server breaks off an upload.
        let blocked = SigSet::from(Signal::SIGPIPE).thread_block();
        match blocked.map_err(Into::into).and_then(|()| builder.build()) {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(ended);
                runtime.shutdown_background();
            }
            Err(error) => drop(started.send(Err(error))),
        }
    })?;
    Ok(handle.recv()??)
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.place).finish()
    }
}
