//! Signatures that cost nothing: a hash of the public key and the digest.
//!
//! Everybody could compute them, but no simulated member signs with the key of another. Real ones
//! would take a third of a run. How often a replica would have verified one is counted.

use std::cell::{Cell, RefCell};

use bftfs_proto::Digest;
use bftfs_proto::auth::{PublicKey, Reject, Signature};

thread_local! {
    /// Keys whose signatures were found wrong since the last call of [`take_wrong`].
    static WRONG: RefCell<Vec<PublicKey>> = const { RefCell::new(Vec::new()) };
    /// Verifications since the last call of [`take_checks`].
    static CHECKS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the signature of the owner of `key`.
#[must_use]
pub fn sign(key: &PublicKey, digest: &Digest) -> Signature {
    let half = Digest::of(&[key.0, digest.0].concat()).0;
    let mut bytes = [0; 64];
    bytes[..32].copy_from_slice(&half);
    bytes[32..].copy_from_slice(&half);
    Signature::from_bytes(&bytes)
}

/// As [`PublicKey::verify`].
///
/// # Errors
/// [`Reject::Signature`].
pub fn verify(key: &PublicKey, digest: &Digest, signature: &Signature) -> Result<(), Reject> {
    CHECKS.set(CHECKS.get() + 1);
    if sign(key, digest) == *signature {
        return Ok(());
    }
    WRONG.with_borrow_mut(|wrong| wrong.push(*key));
    Err(Reject::Signature)
}

/// Returns the keys for which wrong signatures were verified since the last call, one entry for
/// each.
pub fn take_wrong() -> Vec<PublicKey> {
    WRONG.with_borrow_mut(std::mem::take)
}

/// Returns the number of verifications since the last call.
pub fn take_checks() -> u64 {
    CHECKS.take()
}
