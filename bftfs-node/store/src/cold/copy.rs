//! Copies a pack out of a bucket, without the data directory that has put it there.

use std::io::{self, Write};

use crate::bucket::{BucketCalls, BucketError};
use crate::disk::Seal;
use crate::layout::object::{ObjectName, STRIDE, WINDOW};

/// Writes the pack that the object `TAG/NAME` has. Returns the number of blocks that do not
/// decrypt, or are missing at its end. The former get bytes that pass for no block.
///
/// # Errors
/// If the name or the secret does not fit, if there is no such object, or if bucket or `out` fail.
pub fn copy_pack(
    bucket: &dyn BucketCalls,
    object: &str,
    seal: &Seal,
    out: &mut dyn Write,
) -> io::Result<u64> {
    let parsed =
        object.split_once('/').and_then(|(tag, it)| Some(tag).zip(ObjectName::parse_pack(it)));
    let (tag, name) = parsed.filter(|(_, name)| name.len <= u32::MAX.into()).ok_or_else(|| {
        io::Error::other("name the object with its cold name, as in COLD-NAME/NUMBER-….pack")
    })?;
    if name.is_encrypted && tag != seal.cold_name() {
        return Err(io::Error::other(format!(
            "this identity has the secret of the cold name {}: give --identity with the file of \
             the data directory that had the name {tag}",
            seal.cold_name()
        )));
    }
    let (key, stride, mut lost) = (seal.master_key(), STRIDE as u64, 0);
    let (mut start, mut size) = (0, WINDOW);
    while start < name.len {
        let window = start..name.len.min(start + size);
        let stored = name.stored_range(window.clone());
        let plain = match bucket.get(object, stored.clone()) {
            // The object is cut off somewhere in this window.
            Err(BucketError::Lost(_)) if size > stride => {
                size = stride;
                continue;
            }
            Err(BucketError::Lost(_)) if start > 0 => break,
            got => name.decode(tag, &key, stored.start, got.map_err(io::Error::other)?),
        };
        start = window.end;
        for at in window.step_by(STRIDE) {
            let block = plain.get(at..name.len.min(at + stride));
            lost += u64::from(block.is_none());
            out.write_all(&block.unwrap_or_else(|| vec![0xff; STRIDE].into()))?;
        }
    }
    Ok(lost + (name.len - start).div_ceil(stride))
}
