//! Authentication: MACs for one receiver, signatures for messages that are shown to others.
//!
//! Every message carries a BLAKE3 keyed MAC under a key of its link (OSDI'99 section 5.2; a link
//! has one receiver, so one MAC suffices instead of a vector). Messages that replicas pass on also
//! carry an Ed25519 signature: client requests, checkpoints, view changes and new views.

use alloc::vec::Vec;
use core::fmt;

use bftfs_state::Digest;
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::types::Principal;

/// Domain separation: part of every key, signature and digest.
const PROTOCOL: &str = "bftfs/1";
/// Length of a MAC in bytes.
pub const MAC_BYTES: usize = 16;

/// The reason why a message was rejected. Each rule has its own variant, so that counters show
/// which one was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reject {
    /// Longer than the maximum, or too short to hold a MAC. Also a batch whose requests are larger
    /// than [`crate::config::BATCH_BYTES_MAX`].
    Size,
    /// The MAC does not match the link's key.
    Mac,
    /// Not the encoding of a message.
    Malformed,
    /// A count or length exceeds its maximum.
    Shape,
    /// The sender may not send this kind of message.
    Role,
    /// A signature is not valid.
    Signature,
    /// For a different view.
    View,
    /// Outside the watermarks.
    Watermark,
    /// A different digest was accepted for this view and sequence number.
    Conflict,
    /// The proposed time is too far from the local clock.
    Time,
    /// Over the sender's quota.
    Quota,
    /// Already known, executed or superseded.
    Stale,
    /// A block that the answer needs is damaged on this replica.
    Damaged,
    /// The content does not match the digest under which it was sent.
    Hash,
    /// Not requested.
    Unasked,
    /// A view change, or a change of the members, that contradicts itself or lacks its proof.
    Testimony,
    /// A new view that does not follow from its view changes.
    Choice,
}

impl Reject {
    /// Whether no correct member of this kind gives this reason.
    #[must_use]
    pub const fn is_fault_of(self, sender: Principal) -> bool {
        let is_replica = matches!(sender, Principal::Replica(_));
        match self {
            Self::Size | Self::Malformed | Self::Shape => true,
            // A replica that does not know a client yet rejects its role, and a client with a wrong
            // id in its cluster file makes wrong MACs.
            Self::Mac
            | Self::Role
            | Self::Conflict
            | Self::Hash
            | Self::Testimony
            | Self::Choice => is_replica,
            // A replica may have passed on the request of a client.
            Self::Signature => !is_replica,
            // A message was late or repeated, or a clock is wrong.
            Self::View
            | Self::Watermark
            | Self::Time
            | Self::Quota
            | Self::Stale
            | Self::Damaged
            | Self::Unasked => false,
        }
    }
}

/// Returns a digest of `fields`, each preceded by its length, for one kind of object in one
/// cluster.
///
/// The encoding is injective: two different lists of fields never have the same encoding.
#[must_use]
pub fn digest_of(kind: &str, cluster: &Digest, fields: &[&[u8]]) -> Digest {
    let mut hasher = blake3::Hasher::new();
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    field(PROTOCOL.as_bytes());
    field(kind.as_bytes());
    field(&cluster.0);
    fields.iter().for_each(|bytes| field(bytes));
    Digest(*hasher.finalize().as_bytes())
}

/// An Ed25519 public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Whether this is a valid key: a point of the curve, and not one of the weak keys for which
    /// anybody can produce signatures.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        VerifyingKey::from_bytes(&self.0).is_ok_and(|key| !key.is_weak())
    }

    /// Verifies a signature over a digest. All replicas use `verify_strict`, so that they agree on
    /// which signatures are valid.
    ///
    /// # Errors
    /// [`Reject::Signature`] if the key or the signature is not valid.
    pub fn verify(&self, digest: &Digest, signature: &Signature) -> Result<(), Reject> {
        let key = VerifyingKey::from_bytes(&self.0).map_err(|_| Reject::Signature)?;
        let signature = ed25519_dalek::Signature::from_bytes(&signature.bytes());
        key.verify_strict(&digest.0, &signature).map_err(|_| Reject::Signature)
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?}", Digest(self.0))
    }
}

/// An Ed25519 signature.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signature([u8; 32], [u8; 32]);

impl Signature {
    /// A placeholder for requests in a cluster of one, which needs no signatures.
    pub const NONE: Self = Self([0; 32], [0; 32]);

    /// Returns the signature with this encoding.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 64]) -> Self {
        let mut parts = Self::NONE;
        let (low, high) = bytes.split_at(32);
        parts.0.copy_from_slice(low);
        parts.1.copy_from_slice(high);
        parts
    }

    fn bytes(&self) -> [u8; 64] {
        let mut bytes = [0; 64];
        let (low, high) = bytes.split_at_mut(32);
        low.copy_from_slice(&self.0);
        high.copy_from_slice(&self.1);
        bytes
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signature {:?}", Digest(self.0))
    }
}

/// A function that signs a digest in place of the owner of this key: see [`Signer::simulated`].
pub type Sign = fn(&PublicKey, &Digest) -> Signature;

/// The private Ed25519 key of a principal.
#[derive(Clone)]
pub struct Signer(SigningKey, Option<Sign>);

impl Signer {
    /// Creates the signer of a 32-byte Ed25519 seed.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(seed), None)
    }

    /// Creates a signer whose signatures `sign` makes. The simulator runs all members in one
    /// process, where signatures need not resist anybody, only be fast.
    #[must_use]
    pub fn simulated(seed: &[u8; 32], sign: Sign) -> Self {
        Self(SigningKey::from_bytes(seed), Some(sign))
    }

    /// The public key that belongs to this signer.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs a digest made by [`digest_of`].
    #[must_use]
    pub fn sign(&self, digest: &Digest) -> Signature {
        match self.1 {
            Some(sign) => sign(&self.public(), digest),
            None => Signature::from_bytes(&self.0.sign(&digest.0).to_bytes()),
        }
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signer of {:?}", self.public())
    }
}

/// The MAC key for one direction of one link, derived from the TLS exporter of its connection.
#[derive(Clone)]
pub struct MacKey([u8; 32]);

impl MacKey {
    /// Derives the key for messages `from` → `to` from the secret that both ends of a link share.
    ///
    /// Each direction has a different key, so a message cannot be reflected to its sender.
    #[must_use]
    pub fn derive(secret: &[u8; 32], cluster: &Digest, from: Principal, to: Principal) -> Self {
        let ends = codec::encode(&(from, to));
        Self(digest_of("link key", cluster, &[secret, &ends]).0)
    }

    /// Returns the MAC of the encoded message with this digest. So a large message is hashed once
    /// for all its receivers.
    #[must_use]
    pub fn tag(&self, encoded: &Digest) -> [u8; MAC_BYTES] {
        let mut tag = [0; MAC_BYTES];
        let hash = blake3::keyed_hash(&self.0, &encoded.0);
        tag.iter_mut().zip(hash.as_bytes()).for_each(|(to, from)| *to = *from);
        tag
    }

    /// Returns the frame of an encoded message: its MAC, then the message.
    #[must_use]
    pub fn seal(&self, encoded: &[u8]) -> Vec<u8> {
        let mut frame = Vec::with_capacity(MAC_BYTES + encoded.len());
        frame.extend_from_slice(&self.tag(&Digest::of(encoded)));
        frame.extend_from_slice(encoded);
        frame
    }
}

impl fmt::Debug for MacKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MacKey(..)")
    }
}
