//! Records as the journal sees them: bytes, and how long they are needed.

/// How long a record must be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Until the journal is truncated at this number or a higher one.
    Until(u64),
    /// Until a newer record of the same kind is written. Truncation does not remove it.
    Latest(u8),
}

/// A record, opaque to the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// How long it must be kept.
    pub keep: Keep,
    /// The encoded record.
    pub bytes: Vec<u8>,
}

/// A record that writes itself into its group, so that its bytes are copied only once.
pub(crate) trait Encode {
    /// How long it must be kept.
    fn keep(&self) -> Keep;

    /// Size of its encoding, in bytes.
    fn size(&self) -> usize;

    /// Fills `bytes`, which have that size.
    fn encode(&self, bytes: &mut [u8]);

    fn to_entry(&self) -> Entry {
        let mut bytes = vec![0; self.size()];
        self.encode(&mut bytes);
        Entry { keep: self.keep(), bytes }
    }
}

impl Encode for Entry {
    fn keep(&self) -> Keep {
        self.keep
    }

    fn size(&self) -> usize {
        self.bytes.len()
    }

    fn encode(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(&self.bytes);
    }
}
