//! Adds a line to a journal and prints it all: `journal CLUSTER CERTIFICATE KEY LINE`.

use bftfs_client::Files;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [cluster, certificate, key, line] = &arguments[..] else {
        return Err("usage: journal CLUSTER CERTIFICATE KEY LINE".into());
    };
    let files = Files::connect(cluster, certificate, key)?;
    // When this returns, a quorum of replicas has the line.
    files.append("/journal.log", format!("{line}\n"))?;
    print!("{}", String::from_utf8_lossy(&files.read("/journal.log")?));
    Ok(())
}
