//! What a replica says of its store, for those who are about to destroy a copy of the state.

use serde::{Deserialize, Serialize};

/// The condition of one replica's store, as far as that replica knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// It has fetched and stored the state. Until then, it does not know which blocks it lacks.
    pub has_state: bool,
    /// At least so many blocks await repair.
    pub lacking_blocks: u64,
    /// Its last attempt to read from its bucket has failed, or hangs.
    pub bucket_fails: bool,
    /// It has found damage, and no whole pass of scrubbing has shown since that there is no more.
    pub needs_scrub: bool,
    /// The size of all its packs, which grows during a state transfer.
    pub stored_bytes: u64,
    /// What it has in a bucket, if it uses one.
    pub cold: Option<ColdObjects>,
}

/// The cold packs of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdObjects {
    /// The cold name, below which they are.
    pub name: [u8; 16],
    /// Their number.
    pub count: u64,
    /// Their total size.
    pub bytes: u64,
    /// It encrypts them, so they cannot be read without the secret of its data directory.
    pub are_encrypted: bool,
}

/// How far a replica is with the pass of scrubbing that an administrator has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// The number of the question.
    pub number: u64,
    /// What the pass has read. Just after the question, it may be what an earlier one has.
    pub read_bytes: u64,
    /// The pass has ended, so the [`Condition`] has what it found.
    pub is_done: bool,
}
