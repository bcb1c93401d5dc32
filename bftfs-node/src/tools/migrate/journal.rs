//! The journal of format 2, and the batches in it.
//!
//! A group has today's header up to byte 88. Then come one keyed hash, over those bytes and the
//! entries, and at byte 120 the entries, which are laid out like today's.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use bftfs_proto::auth::Signature;
use bftfs_proto::message::{Batch, Checkpoint, Vote};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, SlotIndex, View, Wall};
use bftfs_proto::{Digest, codec};
use bftfs_store::disk::Seal;
use bftfs_store::journal::parse_entries;
use bytes::Bytes;
use serde::Deserialize;

const PAGE_BYTES: usize = 4096;
const HASH_AT: usize = 88;
const HEADER_BYTES: usize = HASH_AT + 32;

/// A request, with the signature and the replier that it was sent with.
pub(super) type Request = (ClientId, Body, Signature, ReplicaId);

/// The content of a request.
#[derive(Deserialize)]
pub(super) enum Body {
    /// With the client's nonce.
    Open(u64),
    Operation(SessionId, SlotIndex, u64, Bytes),
    Close(SessionId, SlotIndex, u64),
}

/// The first byte of each kind of record that tells about batches.
mod kind {
    pub(super) const ACCEPTED: u8 = 0;
    pub(super) const PREPARED: u8 = 1;
    pub(super) const LEARNED: u8 = 2;
    pub(super) const STABLE: u8 = 4;
    pub(super) const RECOVERY: u8 = 5;
    pub(super) const REACCEPTED: u8 = 7;
}

/// What a replica knew of batches.
#[derive(Default)]
pub(super) struct Log {
    batches: BTreeMap<Digest, (Wall, Vec<Request>)>,
    /// For each number, the batch of the latest view. Only that can have been acknowledged.
    latest: BTreeMap<Seq, (View, Digest)>,
    /// The highest number that it voted for, or knew to be stable.
    pub(super) last: Seq,
    /// It began without its data.
    pub(super) has_recovered: bool,
}

impl Log {
    /// Reads the journal in `dir`.
    pub(super) fn read(dir: &Path, seal: &Seal, cluster: &Digest) -> anyhow::Result<Self> {
        let mut log = Self::default();
        log.keep(cluster, &Batch::null(), Vec::new());
        let read = live_groups(dir, seal).and_then(|groups| {
            for group in groups {
                for entry in parse_entries(&group.entries).context("a group is malformed")? {
                    log.add(cluster, &entry.bytes).context("a record is malformed")?;
                }
            }
            Ok(())
        });
        let advice = "cannot be read: export from another replica";
        read.with_context(|| format!("the journal {} {advice}", dir.display()))?;
        Ok(log)
    }

    /// The proposed time and the requests of a batch, if the replica has it.
    pub(super) fn batch(&self, seq: Seq) -> Option<(Wall, &[Request])> {
        let (time, requests) = self.batches.get(&self.latest.get(&seq)?.1)?;
        Some((*time, requests))
    }

    fn add(&mut self, cluster: &Digest, record: &[u8]) -> Option<()> {
        let (&kind, fields) = record.split_first()?;
        match kind {
            kind::ACCEPTED => {
                let (view, seq, batch, requests) = codec::decode(fields).ok()?;
                let digest = self.keep(cluster, &batch, requests);
                self.note(Vote { view, seq, digest });
            }
            kind::PREPARED | kind::REACCEPTED => self.note(codec::decode(fields).ok()?),
            kind::LEARNED => {
                let (seq, batch, requests) = codec::decode(fields).ok()?;
                let digest = self.keep(cluster, &batch, requests);
                self.note(Vote { view: View(u64::MAX), seq, digest });
            }
            kind::STABLE => {
                let (_, seq, ..): (Vec<Checkpoint>, Seq, Wall, Digest, Digest) =
                    codec::decode(fields).ok()?;
                self.last = self.last.max(seq);
            }
            kind::RECOVERY => self.has_recovered = true,
            _ => {}
        }
        Some(())
    }

    fn keep(&mut self, cluster: &Digest, batch: &Batch, requests: Vec<Request>) -> Digest {
        let digest = batch.digest(cluster);
        self.batches.insert(digest, (batch.time, requests));
        digest
    }

    fn note(&mut self, Vote { view, seq, digest }: Vote) {
        let known = self.latest.entry(seq).or_insert((view, digest));
        *known = (*known).max((view, digest));
        self.last = self.last.max(seq);
    }
}

/// An intact group.
struct Group {
    number: u64,
    /// The oldest live group.
    oldest: u64,
    previous: [u8; 32],
    hash: [u8; 32],
    entries: Vec<u8>,
}

impl Group {
    fn read(pages: &[u8], seal: &Seal) -> Option<Self> {
        let header = pages.get(..HEADER_BYTES).filter(|header| header.starts_with(b"bftfsLOG"))?;
        let length = u32::from_le_bytes(*header[12..].first_chunk()?) as usize;
        let entries = pages[HEADER_BYTES..].get(..length)?;
        let mut hasher = blake3::Hasher::new_keyed(&seal.key);
        let hash = *hasher.update(&header[..HASH_AT]).update(entries).finalize().as_bytes();
        (header[HASH_AT..] == hash).then_some(())?;
        Some(Self {
            number: u64::from_le_bytes(*header[16..].first_chunk()?),
            oldest: u64::from_le_bytes(*header[24..].first_chunk()?),
            previous: *header[56..].first_chunk()?,
            hash,
            entries: entries.to_vec(),
        })
    }
}

/// The chain from the oldest live group to the newest intact one. A group behind that was cut
/// short by a crash, and never acknowledged.
fn live_groups(dir: &Path, seal: &Seal) -> anyhow::Result<Vec<Group>> {
    let (mut groups, mut segments) = (BTreeMap::new(), 0);
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "segment") {
            let bytes = fs::read(&path)?;
            let starts = (0..bytes.len()).step_by(PAGE_BYTES);
            let intact = starts.filter_map(|at| Group::read(&bytes[at..], seal));
            groups.extend(intact.map(|group| (group.hash, group)));
            segments += 1;
        }
    }
    ensure!(segments > 0, "it has no segments");
    let Some(newest) = groups.values().max_by_key(|group| group.number) else {
        return Ok(Vec::new());
    };
    let (mut hash, mut chain) = (newest.hash, Vec::new());
    for number in (newest.oldest..=newest.number).rev() {
        let group = groups.remove(&hash).with_context(|| format!("group {number} is lost"))?;
        hash = group.previous;
        chain.push(group);
    }
    chain.reverse();
    Ok(chain)
}
