//! The types of the answers to operations.

use bftfs_fs::{Attributes, DirectoryEntry, Lock, Outcome, Response, Statistics};
use bftfs_proto::client::Failure;
use bytes::Bytes;
use tracing::warn;

use super::Error;

/// The type of an answer that an operation has. Another one is an error of a quorum of replicas.
pub(crate) trait Answer: Sized + 'static {
    /// The answer, if `response` is of this type.
    fn of(response: Response) -> Option<Self>;
}

/// The contents of a file, the target of a link, or extended attributes.
impl Answer for Bytes {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Data(contents) => Some(contents.to_bytes()),
            Response::Target(target) => Some(target),
            _ => None,
        }
    }
}

impl Answer for Attributes {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Attributes(attributes) => Some(attributes),
            _ => None,
        }
    }
}

impl Answer for Statistics {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Statistics(statistics) => Some(statistics),
            _ => None,
        }
    }
}

impl Answer for () {
    fn of(response: Response) -> Option<Self> {
        matches!(response, Response::Done | Response::Removed { .. } | Response::Found(_))
            .then_some(())
    }
}

/// A part of a directory.
pub(crate) struct Part {
    pub(crate) entries: Vec<DirectoryEntry>,
    /// It is the last part.
    pub(crate) end: bool,
}

impl Answer for Part {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Entries { entries, end } => Some(Self { entries, end }),
            _ => None,
        }
    }
}

/// The offset that was sought.
impl Answer for u64 {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Found(offset) => Some(offset),
            _ => None,
        }
    }
}

/// The number of bytes written.
impl Answer for u32 {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Written { count, .. } => Some(count),
            _ => None,
        }
    }
}

/// The same with the attributes that the write has left, if they are known.
pub(crate) struct Written {
    pub(crate) count: u32,
    pub(crate) after: Option<Attributes>,
}

impl From<u32> for Written {
    fn from(count: u32) -> Self {
        Self { count, after: None }
    }
}

impl Answer for Written {
    fn of(response: Response) -> Option<Self> {
        let Response::Written { count, attributes } = response else { return None };
        Some(Self { count, after: Some(attributes) })
    }
}

impl Answer for Response {
    fn of(response: Response) -> Option<Self> {
        Some(response)
    }
}

/// The first conflicting lock.
impl Answer for Option<Lock> {
    fn of(response: Response) -> Option<Self> {
        match response {
            Response::Conflict(lock) => Some(lock),
            _ => None,
        }
    }
}

/// The answer in the result of an operation; failures become error numbers.
pub(super) fn answer<T: Answer>(result: Result<Outcome, Failure>) -> Result<T, Error> {
    let outcome = result.map_err(|failure| match failure {
        Failure::Deadline => Error::TIMEDOUT,
        Failure::Refused => Error::ACCESS,
        Failure::TooManySessions => Error::USERS,
        Failure::NotRead => Error::AGAIN,
        // The log has said that once.
        Failure::Superseded => Error::IO,
        other => {
            warn!("request failed: {other}");
            Error::IO
        }
    })?;
    let response = outcome.map_err(|errno| Error::from_raw_os_error(errno.code()))?;
    T::of(response).ok_or_else(|| {
        warn!(
            "a quorum of replicas sent an answer of the wrong type; do they run another version?"
        );
        Error::IO
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bftfs_fs::Errno;

    #[test]
    fn answers_of_another_type_and_failures_are_errors() {
        assert_eq!(answer::<()>(Ok(Ok(Response::Done))), Ok(()));
        assert_eq!(answer::<()>(Ok(Err(Errno::ENOTEMPTY))), Err(Error::NOTEMPTY));
        assert_eq!(answer::<Bytes>(Ok(Ok(Response::Done))), Err(Error::IO));
        let data = Bytes::from_static(b"data");
        assert_eq!(answer::<Bytes>(Ok(Ok(Response::Data(data.clone().into())))), Ok(data));
        assert_eq!(answer::<()>(Err(Failure::Deadline)), Err(Error::TIMEDOUT));
        assert_eq!(answer::<()>(Err(Failure::Refused)), Err(Error::ACCESS));
        assert_eq!(answer::<()>(Err(Failure::TooManySessions)), Err(Error::USERS));
        assert_eq!(answer::<()>(Err(Failure::SessionLost)), Err(Error::IO));
    }
}
