//! The encoding of calls and outcomes.
//! ```text
//! call     postcard(Call), then the raw bytes of Operation::data
//! outcome  postcard(Outcome), then the raw bytes of Response::Data
//! ```
//! Contents follow as raw bytes so that decoding neither copies nor scans them.

use alloc::vec::Vec;

use bftfs_proto::contents::Contents;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::Time;
use crate::operation::{Operation, Outcome, Response};

/// Maximum number of supplementary groups of a caller. A call with more is refused.
pub const GROUPS_MAX: usize = 1024;

/// The user on whose behalf an operation is executed.
///
/// Replicas accept what a client says here within its [`Rule`](crate::Rule): a mount is trusted
/// with the users of its machine, as with NFS's `AUTH_SYS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The user; 0 is the superuser.
    pub uid: u32,
    /// The group. New files get it.
    pub gid: u32,
    /// Supplementary groups, at most [`GROUPS_MAX`].
    pub groups: Vec<u32>,
}

/// An operation with its credentials: the body of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The user on whose behalf the operation is executed.
    pub credentials: Credentials,
    /// The operation.
    pub operation: Operation,
}

/// The bytes are not a valid encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed encoding of a file operation")]
pub struct BadEncoding;

impl Call {
    /// Encodes the call.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode_call(&self.credentials, &self.operation)
    }

    /// The length of its encoding.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let head = postcard::serialized_size(self);
        head.expect("our own types serialise") + self.operation.data().map_or(0, Bytes::len)
    }

    /// Appends its encoding to `bytes`.
    pub fn encode_after(&self, bytes: Vec<u8>) -> Vec<u8> {
        let mut bytes = append(self, bytes);
        bytes.extend_from_slice(self.operation.data().map_or(&[], |data| data));
        bytes
    }

    /// Encodes a call that is kept. Its data then shares memory with the encoding.
    pub fn encode_shared(&mut self) -> Bytes {
        let bytes = self.encode();
        if let Some(data) = self.data_mut() {
            *data = bytes.slice(bytes.len() - data.len()..);
        }
        bytes
    }

    fn data_mut(&mut self) -> Option<&mut Bytes> {
        let (Operation::Write { data, .. }
        | Operation::WriteBack { data, .. }
        | Operation::Log { data, .. }
        | Operation::LaneLog { data, .. }
        | Operation::IfUnchanged { data, .. }) = &mut self.operation
        else {
            return None;
        };
        Some(data)
    }

    /// Decodes a call from a client. Written data shares memory with `bytes`.
    ///
    /// # Errors
    /// If the bytes are not the whole encoding of a call.
    pub fn decode(bytes: &Bytes) -> Result<Self, BadEncoding> {
        let (mut call, rest): (Self, _) =
            postcard::take_from_bytes(bytes).map_err(|_| BadEncoding)?;
        if let Some(data) = call.data_mut() {
            *data = bytes.slice_ref(rest);
        } else if !rest.is_empty() {
            return Err(BadEncoding);
        }
        Ok(call)
    }
}

impl Operation {
    /// The call in a well-formed [`Self::IfUnchanged`], and the time.
    pub(crate) fn split_condition(&self) -> Option<(Call, Time)> {
        let Self::IfUnchanged { since, data } = self else { return None };
        let call = Call::decode(data).ok()?;
        call.operation.resendable_file().map(|_| (call, *since))
    }
}

/// Encodes a call from its parts.
pub fn encode_call(credentials: &Credentials, operation: &Operation) -> Bytes {
    let data = operation.data().map_or(&[][..], |data| data);
    let mut bytes = encode(&(credentials, operation), data.len());
    bytes.extend_from_slice(data);
    bytes.into()
}

/// Encodes an outcome.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    encode_result(outcome).to_bytes()
}

/// Encodes an outcome without copying what the state has.
pub(crate) fn encode_result(outcome: &Outcome) -> Contents {
    match outcome {
        Ok(Response::Data(data)) => data.after(encode(outcome, 0)),
        _ => encode(outcome, 0).into(),
    }
}

/// Decodes an outcome from a replica. Read data shares memory with `bytes`.
///
/// # Errors
/// If the bytes are not the whole encoding of an outcome.
pub fn decode_outcome(bytes: &Bytes) -> Result<Outcome, BadEncoding> {
    let (mut outcome, rest): (Outcome, _) =
        postcard::take_from_bytes(bytes).map_err(|_| BadEncoding)?;
    match &mut outcome {
        Ok(Response::Data(data)) => *data = bytes.slice_ref(rest).into(),
        _ if rest.is_empty() => {}
        _ => return Err(BadEncoding),
    }
    Ok(outcome)
}

/// Encodes a value, with room for so many bytes after it.
fn encode<T: Serialize>(value: &T, room: usize) -> Vec<u8> {
    append(value, Vec::with_capacity(192 + room))
}

fn append<T: Serialize>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, bytes).expect("our own types serialise to memory")
}

/// Whether this encoded outcome is an error. See [`bftfs_proto::client::Client::set_is_error`].
#[must_use]
pub fn is_error(outcome: &Bytes) -> bool {
    matches!(decode_outcome(outcome), Ok(Err(_)))
}

/// Whether replicas or other mounts wait for this encoded call only for a time, so that a mount
/// loses something if it is late. See [`bftfs_proto::client::Client::set_urgent`].
#[must_use]
pub fn is_urgent(call: &Bytes) -> bool {
    matches!(
        Call::decode(call).map(|call| call.operation),
        Ok(Operation::Log { .. }
            | Operation::LaneLog { .. }
            | Operation::Gathered { .. }
            | Operation::TakeCustody { .. }
            | Operation::ReturnCustody { .. }
            | Operation::ConfirmLocks { .. }
            | Operation::Subscribe { .. }
            | Operation::Hold { .. })
    )
}
