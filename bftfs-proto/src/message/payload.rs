//! The payload of a large message: its operation, result or block. It is shared instead of copied.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::auth::MAC_BYTES;
use crate::codec;
use crate::config::{BULK_BYTES, REQUEST_HEADER_BYTES_MAX};

use super::{Answer, Body, Data, Message, Reply, Request};

/// The most that a frame has besides a payload that shares it. A payload keeps all of its frame in
/// memory, and quotas count only the payload and a header.
const WRAPPING_BYTES_MAX: usize = MAC_BYTES + REQUEST_HEADER_BYTES_MAX;

const _: () = assert!(32 * WRAPPING_BYTES_MAX <= BULK_BYTES, "a payload is most of its frame");

impl Message {
    /// Returns the bytes of [`Self::encode`] as a first part and those after it. The operation of a
    /// large request is one of these, and is not copied. Up to [`BULK_BYTES`], there is one part.
    #[must_use]
    pub fn encode_in_parts(&self) -> (Bytes, Vec<Bytes>) {
        if let Self::Request(request) | Self::Data(Data::Request(request)) = self
            && let Body::Operation(.., operation) = &request.body
            && operation.len() > BULK_BYTES
        {
            return codec::encode_around(self, operation);
        }
        (self.encode(), Vec::new())
    }

    /// Decodes `encoded`, a part of `frame`, if it is one message whose payload is nearly all of a
    /// large frame. The payload is then a slice of the frame.
    pub(crate) fn decode_sharing(frame: &Bytes, encoded: &[u8]) -> Option<Self> {
        if encoded.len() <= BULK_BYTES {
            return None;
        }
        let (mut message, omitted) =
            codec::decode_around(encoded, frame.len() - WRAPPING_BYTES_MAX)?;
        let payload = frame.slice_ref(omitted);
        // Each of these has no other string of bytes, so this is the one that was left empty.
        if let Self::Request(Request { body: Body::Operation(.., bytes), .. })
        | Self::Data(
            Data::Request(Request { body: Body::Operation(.., bytes), .. }) | Data::Block(_, bytes),
        ) = &mut message
        {
            *bytes = payload;
        } else if let Self::Reply(Reply { answer: Some(answer), .. }) = &mut message
            && let Answer::Result(result) | Answer::Read(result, ..) = answer
        {
            *result = payload.into();
        } else {
            return None;
        }
        Some(message)
    }
}
