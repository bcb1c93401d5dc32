//! Synced writes beside a replica that is far, thin or not reached, and with that replica off.
//!
//! It writes and syncs 25 pieces of each size in the root directory, and reports the median. One
//! backup is 80 ms further away, has a link of 5 Mbit/s, or has no route to the mount. The base is
//! the same backup killed. The primary is compared in the same way, without a route.

use std::fs::{self, File};
use std::io::Write as _;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{MOUNTS_HOST, Testbed};

use super::Options;
use crate::deployment::{Deployment, Mount};
use crate::figure::{self, Figure, compare_quantities};
use crate::fill::Noise;
use crate::{interrupt, stats};

const STEPS: [&str; 3] = ["20 KiB", "128 KiB", "1 MiB"];
const SIZES: [usize; 3] = [20 << 10, 128 << 10, 1 << 20];
/// The writes of each size.
const WRITES: u64 = 25;
/// What a far replica adds to the delay of a packet, in one direction.
const FAR: Duration = Duration::from_millis(40);
/// The bits per second of a thin link.
const THIN: NonZeroU64 = NonZeroU64::new(5_000_000).unwrap();

/// What sets one replica apart.
#[derive(Clone, Copy, Debug)]
enum Handicap {
    Off,
    Far,
    Thin,
    Unreached,
}

/// Measures a backup with each handicap, and the primary with one. Prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    use Handicap::{Far, Off, Thin, Unreached};
    let mut figures = Vec::new();
    for (role, id, cases) in
        [("backup", 3, &[Off, Far, Thin, Unreached][..]), ("primary", 0, &[Off, Unreached])]
    {
        let names = Vec::from_iter(cases.iter().map(|it| format!("{role} {it:?}").to_lowercase()));
        let turn = |_, case: usize| turn(options, dir, id, cases[case]);
        let rounds = options.rounds.into();
        figures.extend(compare_quantities(STEPS, ["median seconds"], &names, rounds, turn)?);
    }
    let (trip, rate) = (2 * options.delay, options.rate.get() as f64 / 1e6);
    figure::print(&figures, &format!("Between the others: round trip {trip:?}, {rate} Mbit/s."));
    Ok(figures)
}

/// Returns the median time of each size, on a new cluster.
fn turn(options: &Options, dir: &Path, id: u32, handicap: Handicap) -> Result<Vec<[f64; 1]>> {
    let own = tempfile::tempdir_in(dir)?;
    let testbed = options.testbed(own.path())?;
    let mut deployment = options.deploy(Some(&testbed), ["writer", "reader"], None)?;
    let writer = deployment.mount(Mount::by("writer"))?;
    apply(handicap, id, &testbed, &deployment)?;
    let (noise, mut medians) = (Noise::new(id.into()), Vec::new());
    for bytes in SIZES {
        let (mut file, mut times) = (File::create_new(writer.join(bytes.to_string()))?, Vec::new());
        for number in 0..WRITES {
            interrupt::check()?;
            let (data, began) = (noise.chunk(number, bytes), Instant::now());
            file.write_all(&data).and_then(|()| file.sync_all())?;
            times.push(began.elapsed().as_secs_f64());
        }
        medians.push([stats::median(&times).context("nothing was written")?]);
    }
    let reader = deployment.mount(Mount::by("reader"))?;
    for bytes in SIZES {
        let written = (0..WRITES).flat_map(|number| noise.chunk(number, bytes));
        let found = fs::read(reader.join(bytes.to_string()))?;
        ensure!(written.eq(found), "the file of writes of {bytes} bytes has other contents");
    }
    Ok(medians)
}

fn apply(handicap: Handicap, id: u32, testbed: &Testbed, deployment: &Deployment) -> Result<()> {
    let host = format!("replica-{id}");
    match handicap {
        Handicap::Off => deployment.cluster.kill(id),
        Handicap::Far => testbed.change_link(&host, |link| link.delay += FAR),
        Handicap::Thin => testbed.change_link(&host, |link| link.rate = Some(THIN)),
        Handicap::Unreached => {
            let cut = |on: &str, to: &str| {
                let address = testbed.host(to)?.address;
                testbed.shell(on, &format!("ip route add blackhole {address}")).map(drop)
            };
            cut(MOUNTS_HOST, &host).and_then(|()| cut(&host, MOUNTS_HOST))
        }
    }
}
