//! Says who has added some bytes of a retained file, and when.

use bftfs_fs::Time;
use bftfs_fs::history::AuthorRun;
use bftfs_node_server::period::date;
use bftfs_proto::Digest;

/// `START END made|wrote CLIENT KEY UID TIME`. Receipts have this text, so it never changes, and
/// has no client's name.
pub(crate) fn format_run(run: &AuthorRun) -> String {
    let AuthorRun { start, end, client, uid, time, .. } = *run;
    let key = key_of(run).unwrap_or_else(|| "-".into());
    format!("{start} {end} {} {} {key} {uid} {}", action(run), client.0, exact_date(time))
}

pub(crate) fn action(run: &AuthorRun) -> &'static str {
    if run.is_made { "made" } else { "wrote" }
}

pub(crate) fn key_of(run: &AuthorRun) -> Option<String> {
    run.key.map(|key| Digest(key.0).to_string())
}

/// A time in UTC, to the nanosecond, as receipts have it.
pub(crate) fn exact_date(time: Time) -> String {
    date(time).replace('Z', &format!(".{:09}Z", time.nsec))
}
