//! The vote of one replica, for the models of answers and of epochs.

use crate::said::Batch;

/// What a replica said about a number in a view. Nobody prepares what it has not accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Vote {
    #[default]
    None,
    Accepted(Batch),
    Prepared(Batch),
}

impl Vote {
    pub(crate) fn batch(self) -> Option<Batch> {
        match self {
            Self::None => None,
            Self::Accepted(batch) | Self::Prepared(batch) => Some(batch),
        }
    }
}
