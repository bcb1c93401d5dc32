//! Telling "cannot check" from "damaged". Nothing is deleted, or advised to be, on the former.

use std::error::Error;
use std::io::{self, ErrorKind};

use bftfs_node_server::certified::Unproven;
use bftfs_store::is_rot;

use crate::tools::scratch::ScratchError;

/// Why something that may be intact cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unchecked(pub(super) String);

/// Whether a failure says nothing about the bytes of a backup.
pub(super) fn is_unchecked(why: &anyhow::Error) -> bool {
    why.chain().any(|cause: &(dyn Error + 'static)| {
        cause.is::<Unchecked>()
            || cause.is::<ScratchError>()
            || cause.downcast_ref().is_some_and(is_refusal)
            || matches!(
                cause.downcast_ref(),
                Some(Unproven::Foreign { .. } | Unproven::TooOld { .. } | Unproven::Forgotten)
            )
    })
}

/// A file that was listed and is not found may be on a disk that was unmounted.
pub(super) fn is_refusal(why: &io::Error) -> bool {
    why.kind() == ErrorKind::PermissionDenied || why.raw_os_error().is_some() && !is_rot(why)
}

/// Tries each copy of something until one works. The error is damage only if all are damaged.
pub(super) fn any_copy<C, T>(
    copies: impl IntoIterator<Item = C>,
    mut read: impl FnMut(C) -> anyhow::Result<T>,
) -> Result<T, Option<anyhow::Error>> {
    let mut failure = None;
    for copy in copies {
        match read(copy) {
            Ok(found) => return Ok(found),
            Err(why) if failure.is_none() || is_unchecked(&why) => failure = Some(why),
            Err(_) => {}
        }
    }
    Err(failure)
}
