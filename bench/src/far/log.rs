//! A large log in a new directory: with `-o compress`, and without it or in an earlier release.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::{Options, retained};
use crate::figure::{self, Figure, compare_quantities};
use crate::fill::mix;

/// As cat(1) writes.
const WRITE_BYTES: usize = 128 << 10;

/// Measures both cases on a testbed in `dir`, and prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    let (old, size) = (options.old.as_deref(), options.large_bytes);
    let wanted =
        [(old.map_or("new", |_| "old"), old, None), ("compress", None, Some("-ocompress"))];
    let (_testbed, names, cases) = retained::start(options, &dir.join("log"), wanted)?;
    let (quantities, rounds) = (["rate", "the mount sends per byte"], options.rounds.into());
    let figures = compare_quantities(["log, fsync"], quantities, &names, rounds, |round, case| {
        let lines = (round as u64 * size.0..).flat_map(|number| line(number).into_bytes());
        let text = Vec::from_iter(lines.take(size.0.try_into()?));
        let mounts = cases[case].mounts();
        let [writer, reader] = retained::paths(&cases[case], &round.to_string());
        fs::create_dir(&writer)?;
        let mut file = File::create_new(writer.join("log"))?;
        let (before, start) = (mounts[0].counters()?.bytes_sent, Instant::now());
        text.chunks(WRITE_BYTES).try_for_each(|part| file.write_all(part))?;
        file.sync_all()?;
        let (took, sent) = (start.elapsed(), mounts[0].counters()?.bytes_sent - before);
        // Only once, because reading takes as long as a compressed write.
        ensure!(round > 0 || fs::read(reader.join("log"))? == text, "the log has changed");
        Ok(vec![[size.0 as f64 / took.as_secs_f64(), sent as f64 / size.0 as f64]])
    })?;
    let (trip, rate) = (2 * options.delay, options.rate.get() as f64 / 1e6);
    figure::print(&figures, &format!("A log of {size}; round trip {trip:?}, {rate} Mbit/s."));
    Ok(figures)
}

/// A made-up line of auditd(8).
fn line(number: u64) -> String {
    let random = |field: u64, limit: u64| mix(8 * number + field) % limit;
    let pick =
        |field, words: [&'static str; 3]| words[usize::from(random(field, 3).to_le_bytes()[0])];
    format!(
        "type=SYSCALL msg=audit({}.{:03}:{number}): syscall={} success=yes a0={:x} pid={} uid={} \
         exe=\"/usr/bin/{}\"\n",
        1_798_761_600 + number / 50,
        random(0, 1000),
        pick(1, ["42", "59", "257"]),
        random(2, 1 << 40),
        random(3, 30_000),
        pick(4, ["0", "33", "1000"]),
        pick(5, ["sshd", "sudo", "psql"]),
    )
}
