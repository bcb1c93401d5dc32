//! Tests of the file client through the calls of programs, against the real file service.

mod appends;
mod atime;
mod behind;
mod closes;
mod cold;
mod cold_warnings;
mod compression;
mod custody;
mod custody_overlaps;
mod dropping;
#[expect(dead_code, reason = "the tests of the file service use the rest")]
#[path = "../../../fs/tests/fs/harness.rs"]
mod harness;
mod incomplete;
mod input;
mod late;
mod locks;
mod new_files;
mod orphans;
mod overlaps;
mod paths;
mod pieces;
mod reads;
mod reclaim;
mod refusals;
mod renewal;
mod resend;
mod retention;
mod returned;
mod rig;
mod snapshots;
mod unreadable;
mod waits;
mod writes;
