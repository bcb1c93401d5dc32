//! Adds numbered lines to a log that others add to: `shared_log CLUSTER CERTIFICATE KEY NAME`.

use std::io::{self, BufRead as _, BufReader};

use bftfs_client::{Files, OpenOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [cluster, certificate, key, name] = &arguments[..] else {
        return Err("usage: shared_log CLUSTER CERTIFICATE KEY NAME".into());
    };
    Ok(add_lines(&Files::connect(cluster, certificate, key)?, name)?)
}

/// Adds ten lines, each with its number in the log.
pub(crate) fn add_lines(files: &Files, name: &str) -> io::Result<()> {
    let log = files.open("/shared.log", OpenOptions::new().read(true).append(true).create(true))?;
    let mut count = 0;
    for _ in 0..10 {
        // Without the lock, two programs could count the same lines and use one number twice.
        log.lock()?;
        // Reading goes on where it stopped.
        for line in BufReader::new(&log).lines() {
            println!("{}", line?);
            count += 1;
        }
        log.append(format!("{} {name}\n", count + 1))?;
        log.unlock()?;
    }
    Ok(log.close()?)
}
