//! The two ways in which a bucket fails.

/// Why a call of a [`Bucket`](super::Bucket) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The store says that the object is absent, or shorter than the range. That is damage.
    #[error("{0}")]
    Lost(String),
    /// Any other failure. It says nothing about the object, so try again later.
    #[error("{0}")]
    Unavailable(String),
}
