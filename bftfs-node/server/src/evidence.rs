//! Evidence against faulty members: the directory `evidence` of a replica, and `bftfs-node
//! evidence`, which lists and checks it.
//!
//! A *proof* consists of signed messages and convinces everybody who has the cluster file. It is a
//! file of its own, so that it can be handed on. All else that a replica caught is only counted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use bftfs_proto::Digest;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_store::{DataError, system};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tracing::{error, warn};

use crate::ops::Caught;

/// The directory in the data directory.
pub const DIRECTORY: &str = "evidence";
/// The file for what was counted.
const SEEN: &str = "seen.json";
/// The first bytes of a proof.
pub const MAGIC: &[u8] = b"bftfs evidence 1\n";
/// Maximum number of proofs. Each is at most two messages, and there is one for each member and
/// offence.
const PROOFS_MAX: usize = 256;
/// Interval at which counts are written, if they have changed.
const SEEN_PERIOD: Duration = Duration::from_secs(10);

/// A file with evidence.
#[derive(Debug, Serialize, Deserialize)]
pub struct Proof {
    /// The cluster to which the signatures belong.
    pub cluster: Digest,
    /// When it was caught, in seconds since the epoch, on this replica's clock.
    pub caught: u64,
    /// The signed messages.
    pub evidence: Evidence,
}

/// How often a member was caught at something, and when, in seconds since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// How often.
    pub times: u64,
    /// The first time.
    pub first: u64,
    /// The latest time.
    pub last: u64,
}

/// Sightings by member and reason.
pub type Sightings = BTreeMap<String, BTreeMap<String, Sighting>>;

/// Keeps evidence on the disk of a running replica.
#[derive(Debug)]
pub(crate) struct Witness {
    directory: PathBuf,
    cluster: Digest,
    /// The names of the proofs.
    proofs: BTreeSet<String>,
    seen: Sightings,
    /// The part of `seen` that was counted since the start.
    counted: Caught,
    looked: Instant,
}

impl Witness {
    /// Continues with what earlier runs kept in this data directory.
    pub(crate) fn open(data: &Path, cluster: Digest) -> Self {
        let directory = data.join(DIRECTORY);
        let seen = read_seen(&directory).unwrap_or_else(|error| {
            warn!("{error:#}; counting begins anew");
            Sightings::new()
        });
        let proofs = proofs(&directory).unwrap_or_default();
        let (counted, looked) = (Caught::new(), Instant::now());
        Self { directory, cluster, proofs, seen, counted, looked }
    }

    /// The names of the proofs that are kept.
    pub(crate) fn proofs(&self) -> &BTreeSet<String> {
        &self.proofs
    }

    /// Keeps a proof in the background, unless there is one of the same offence.
    pub(crate) fn keep(&mut self, accused: Principal, evidence: Evidence) {
        let name = format!("{accused} {}", evidence.name()).replace(' ', "-");
        if self.proofs.len() >= PROOFS_MAX || !self.proofs.insert(name.clone()) {
            return;
        }
        error!("{accused} {}: `bftfs-node evidence` shows the proof", offence(&evidence));
        let proof = Proof { cluster: self.cluster, caught: now(), evidence };
        let bytes = [MAGIC, &bftfs_proto::codec::encode(&proof)].concat();
        self.save(name, bytes);
    }

    /// Notes what was caught since the start.
    pub(crate) fn note(&mut self, caught: impl FnOnce() -> Caught) {
        if self.looked.elapsed() < SEEN_PERIOD {
            return;
        }
        self.looked = Instant::now();
        // An operator may have taken some away.
        self.proofs = proofs(&self.directory).unwrap_or_default();
        let caught = caught();
        if caught != self.counted {
            add(&mut self.seen, &self.counted, &caught, now());
            self.counted = caught;
            self.save_seen();
        }
    }

    /// A replica has another key since the members of this generation, or was removed. What it was
    /// caught at must not count against its successor.
    pub(crate) fn part_with(&mut self, replica: ReplicaId, generation: u64) {
        let who = Principal::Replica(replica).to_string();
        if let Some(reasons) = self.seen.remove(&who) {
            self.seen.insert(format!("former {who}, until change {generation}"), reasons);
            self.save_seen();
        }
    }

    fn save_seen(&self) {
        let text = serde_json::to_vec(&self.seen).expect("counts can be written as JSON");
        self.save(SEEN.to_owned(), text);
    }

    fn save(&self, name: String, bytes: Vec<u8>) {
        let directory = self.directory.clone();
        spawn_blocking(move || {
            if let Err(error) = save(&directory, &name, &bytes) {
                warn!("evidence is not kept: {error}");
            }
        });
    }
}

/// Adds what was caught since `before`.
fn add(seen: &mut Sightings, before: &Caught, caught: &Caught, now: u64) {
    for (who, reasons) in caught {
        for (why, count) in reasons {
            let known = before.get(who).and_then(|reasons| reasons.get(why)).copied();
            let new = count.saturating_sub(known.unwrap_or(0));
            if new > 0 {
                let reasons = seen.entry(who.clone()).or_default();
                let first = Sighting { times: 0, first: now, last: now };
                let sighting = reasons.entry(why.clone()).or_insert(first);
                (sighting.times, sighting.last) = (sighting.times.saturating_add(new), now);
            }
        }
    }
}

/// Writes a file atomically.
fn save(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), DataError> {
    system::disk(directory).make()?;
    let disk = system::disk(directory);
    let new = format!("{name}.new");
    let write = || {
        let file = disk.create(&new)?;
        file.write(bytes, 0)?;
        disk.sync(&file)?;
        disk.rename(&new, name)?;
        disk.sync_names()
    };
    write().map_err(DataError::io("write", &directory.join(name)))
}

/// The sightings that are kept in this directory.
pub fn read_seen(directory: &Path) -> anyhow::Result<Sightings> {
    let path = directory.join(SEEN);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map_err(|error| anyhow::anyhow!("{} is damaged: {error}", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Sightings::new()),
        Err(error) => Err(DataError::io("read", &path)(error).into()),
    }
}

/// The names of the proofs in a directory.
pub fn proofs(directory: &Path) -> Result<BTreeSet<String>, DataError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.map_err(DataError::io("read", directory))?,
    };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter(|name| name != SEEN && !name.ends_with(".new")).collect())
}

/// What the accused did, as the end of a sentence.
pub fn offence(evidence: &Evidence) -> String {
    match evidence {
        Evidence::State(claim, others) => match &others[..] {
            [_] => format!("signed two states after batch {}", claim.seq),
            _ => format!("signed a state after batch {} that a quorum contradicts", claim.seq),
        },
        Evidence::ViewChanges(changes) => match &changes[..] {
            [change, _] => {
                format!(
                    "signed reports that contradict each other when it left for {}",
                    change.view
                )
            }
            _ => "signed a report of its votes that breaks the rules".to_owned(),
        },
        Evidence::NewViews(new_views) => match &new_views[..] {
            [new_view, _] => format!("signed two beginnings of view {}", new_view.view),
            _ => "signed a beginning of a view that does not follow from the votes".to_owned(),
        },
        Evidence::Requests(requests) => {
            format!("signed two requests with one number, {:?}", requests[0].tag())
        }
    }
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests;
