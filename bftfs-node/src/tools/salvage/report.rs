//! What `lost` and salvage print. The list may be larger than memory.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufWriter, Write as _, stdout};

use serde_json::json;

use super::Wanted;
use super::paths::LostFile;
use crate::tools::export::Exported;
use crate::tools::scratch::Values;

const LEFT_OUT: &str = "A single replica does not record whether it refused those changes. If they \
                        succeeded before the loss, `export --salvage --whole-journal` keeps them";

/// Returns whether no file has lost anything.
pub(super) fn print(
    files: Values<LostFile>,
    left_out: &BTreeSet<String>,
    cause: Option<&str>,
    written: Option<Exported>,
    wanted: Wanted<'_>,
) -> anyhow::Result<bool> {
    let (mut out, mut files) = (BufWriter::new(stdout().lock()), files.peekable());
    let has_marks = files.peek().is_some();
    let is_whole = !has_marks && left_out.is_empty();
    if wanted.json {
        let archive = json!(written.map(|Exported { seq, last_vote, blocks, bytes }| {
            json!({ "batch": seq, "last_vote": last_vote, "blocks": blocks, "bytes": bytes })
        }));
        write!(out, r#"{{"complete":{is_whole},"first_cause":{},"#, json!(cause))?;
        write!(out, r#""archive":{archive},"left_out":{},"lost":["#, json!(left_out))?;
        for (at, file) in files.enumerate() {
            write!(out, "{}{}", if at == 0 { "" } else { "," }, serde_json::to_string(&file?)?)?;
        }
        writeln!(out, "]}}")?;
    } else {
        for file in files {
            writeln!(out, "{}", file?)?;
        }
        for path in left_out {
            writeln!(out, "{path}: changes in the journal are left out")?;
        }
        if !left_out.is_empty() {
            writeln!(out, "{LEFT_OUT}")?;
        }
        if is_whole {
            writeln!(out, "no file has lost contents")?;
        } else if let Some(cause) = cause {
            writeln!(out, "first cause: {cause}")?;
            writeln!(out, "Another replica or backup may still have these contents")?;
        }
        if let Some((path, written)) = wanted.archive.zip(written) {
            writeln!(out, "{}", written.describe(path))?;
            if !left_out.is_empty() {
                writeln!(out, "It is INCOMPLETE: it lacks the changes above")?;
            }
            if has_marks {
                writeln!(out, "It is INCOMPLETE: the lost parts of the files above give EIO")?;
            }
        }
    }
    out.flush()?;
    Ok(is_whole)
}

impl fmt::Display for LostFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => f.write_str(path)?,
            None => write!(f, "inode {}, which has no name", self.inode)?,
        }
        let bytes = format!("{} of {} bytes", self.lost_bytes, self.size);
        let attributes = self.lost_attributes.iter().map(|name| format!("attribute {name}"));
        let parts = (self.lost_bytes > 0).then_some(bytes).into_iter().chain(attributes);
        write!(f, ": {} lost", Vec::from_iter(parts).join(" and "))?;
        let how = if self.live { "also" } else { "only" };
        match &self.snapshots[..] {
            [] => Ok(()),
            [one] => write!(f, ", {how} in snapshot {one}"),
            all @ [first, .., last] => {
                write!(f, ", {how} in {} snapshots from {first} to {last}", all.len())
            }
        }
    }
}
