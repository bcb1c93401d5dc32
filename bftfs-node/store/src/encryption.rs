//! Encrypted objects, for cold packs and backups (`docs/on-disk.md`, "Encrypted objects").
//!
//! An object is a row of *units*, each of which is encrypted by itself with AES-256-GCM. So any
//! range can be read, and damage stays in its unit. The last unit is the only one that is not
//! full, and may be empty, so an object that was cut has no end.

#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, Tag, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};

/// The plaintext of a full unit, in bytes: an eighth of a cold block with its header.
pub const UNIT_BYTES: usize = 4102;
/// A full unit with its nonce and its tag, in bytes.
pub const STORED_UNIT_BYTES: usize = UNIT_BYTES + OVERHEAD_BYTES;
const TAG_BYTES: usize = 16;
const OVERHEAD_BYTES: usize = NONCE_LEN + TAG_BYTES;
const UNIT: u64 = UNIT_BYTES as u64;
const STORED_UNIT: u64 = STORED_UNIT_BYTES as u64;

/// The size of an object that has `len` bytes of plaintext.
pub fn stored_len(len: u64) -> u64 {
    len + (len / UNIT + 1) * OVERHEAD_BYTES as u64
}

/// The bytes of plaintext in an object of this size, or in what is left of it.
pub fn plain_len(stored: u64) -> u64 {
    stored / STORED_UNIT * UNIT + (stored % STORED_UNIT).saturating_sub(OVERHEAD_BYTES as u64)
}

/// The units that have this range of the plaintext, in an object of `stored` bytes.
pub fn stored_range(plain: &Range<u64>, stored: u64) -> Range<u64> {
    let [start, end] = [plain.start / UNIT, plain.end.div_ceil(UNIT)];
    start.saturating_mul(STORED_UNIT).min(stored)..end.saturating_mul(STORED_UNIT).min(stored)
}

/// What the keys of all objects of a data directory, or of a series of backups, come from.
#[derive(Clone)]
pub struct MasterKey(Prk);

impl MasterKey {
    /// Extracts it from 32 random bytes.
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(Salt::new(HKDF_SHA256, b"bftfs encrypted objects 1").extract(secret))
    }

    /// The key of the object of this name, which has no prefix of a bucket.
    pub fn object(&self, name: &str) -> ObjectKey {
        let key = UnboundKey::new(&AES_256_GCM, &self.derive("object", name.as_bytes()));
        ObjectKey(LessSafeKey::new(key.expect("the key has 32 bytes")))
    }

    /// Bytes that only a holder of the key can compute from `input`. A `purpose` has no NUL.
    pub fn derive(&self, purpose: &'static str, input: &[u8]) -> [u8; 32] {
        let (info, mut bytes) = ([purpose.as_bytes(), b"\0", input], [0; 32]);
        let filled = self.0.expand(&info, HKDF_SHA256).and_then(|it| it.fill(&mut bytes));
        filled.expect("SHA-256 gives 32 bytes");
        bytes
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The key of one object.
#[derive(Debug)]
pub struct ObjectKey(LessSafeKey);

impl ObjectKey {
    /// Encrypts a whole object. `random` fills the nonces with fresh random bytes. They cannot be
    /// counted, since an object of the same name may have been sent with other contents.
    pub fn encrypt<E>(
        &self,
        plain: &[u8],
        random: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let (full, last) = plain.as_chunks::<UNIT_BYTES>();
        let units = Vec::from_iter(full.iter().map(|unit| &unit[..]).chain([last]));
        self.encrypt_units(0, &units, random)
    }

    /// The same for a part of an object, which begins with its unit number `first`.
    pub fn encrypt_units<E>(
        &self,
        first: u64,
        units: &[&[u8]],
        random: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let mut nonces = vec![[0; NONCE_LEN]; units.len()];
        random(nonces.as_flattened_mut())?;
        let mut stored = Vec::with_capacity(units.len() * STORED_UNIT_BYTES);
        for ((index, nonce), &unit) in (first..).zip(nonces).zip(units) {
            stored.extend(nonce);
            let at = stored.len();
            stored.extend(unit);
            let (nonce, index) = (Nonce::assume_unique_for_key(nonce), index.to_be_bytes());
            let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(index), &mut stored[at..]);
            stored.extend(tag.expect("a unit is small").as_ref());
        }
        Ok(stored)
    }

    /// Decrypts what was read from byte `at` of the object, as [`stored_range`] has chosen it.
    pub fn decrypt(&self, at: u64, stored: &[u8]) -> Plaintext {
        let (first, mut bad) = (at / STORED_UNIT, Vec::new());
        let mut bytes = Vec::with_capacity(stored.len());
        for (index, unit) in (first..).zip(stored.chunks(STORED_UNIT_BYTES)) {
            if self.open(index, unit, &mut bytes).is_none() {
                bad.push(index);
            }
        }
        Plaintext { start: first * UNIT, bytes: bytes.into(), bad }
    }

    /// Appends as many bytes as the unit claims, whether it opens or not.
    fn open(&self, index: u64, unit: &[u8], bytes: &mut Vec<u8>) -> Option<()> {
        let (nonce, unit) = unit.split_first_chunk::<NONCE_LEN>()?;
        let (unit, tag) = unit.split_last_chunk::<TAG_BYTES>()?;
        let at = bytes.len();
        bytes.extend(unit);
        let (nonce, index) = (Nonce::assume_unique_for_key(*nonce), Aad::from(index.to_be_bytes()));
        let unit = &mut bytes[at..];
        self.0.open_in_place_separate_tag(nonce, index, Tag::from(*tag), unit, 0..).ok().map(drop)
    }
}

/// A range of an object, of which some units may not have opened.
#[derive(Clone, Debug)]
pub struct Plaintext {
    start: u64,
    bytes: Bytes,
    /// The indexes of those units, ascending.
    bad: Vec<u64>,
}

impl Plaintext {
    /// The bytes from `start` of an object that is not encrypted.
    pub fn whole(start: u64, bytes: Bytes) -> Self {
        Self { start, bytes, bad: Vec::new() }
    }

    /// This range of the object, unless it was not read or touches a unit that has not opened.
    pub fn get(&self, range: Range<u64>) -> Option<Bytes> {
        let next_bad = self.bad.get(self.bad.partition_point(|&bad| bad < range.start / UNIT));
        let [from, to] = [range.start, range.end]
            .map(|at| at.checked_sub(self.start).and_then(|at| usize::try_from(at).ok()));
        let bytes = self.bytes.get(from?..to?)?;
        next_bad.is_none_or(|bad| range.end <= bad * UNIT).then(|| self.bytes.slice_ref(bytes))
    }

    /// Whether each unit has opened, also an empty one.
    pub fn is_intact(&self) -> bool {
        self.bad.is_empty()
    }
}
