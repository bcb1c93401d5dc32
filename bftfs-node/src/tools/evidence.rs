//! `bftfs-node evidence`: what is known against members, and whether it holds.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use bftfs_config::ClusterFile;
use bftfs_node_server::evidence::{DIRECTORY, MAGIC, Proof, Sightings, offence, proofs, read_seen};
use bftfs_proto::codec;
use bftfs_proto::config::{Cluster, MESSAGE_BYTES_MAX};
use bftfs_proto::types::Principal;
use humantime::format_rfc3339_seconds;
use serde::Serialize;

/// What is known against the members of a cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Listing {
    proofs: Vec<Listed>,
    /// What only this replica saw. Empty if files were named.
    seen: Sightings,
}

/// A proof that was checked.
#[derive(Debug, Serialize)]
struct Listed {
    file: PathBuf,
    /// Such as "replica 2".
    accused: Option<String>,
    /// The name of a client, for `bftfs-node admin revoke`.
    client: Option<String>,
    offence: Option<String>,
    /// When it was caught, in seconds since the epoch.
    caught: Option<u64>,
    /// Why it proves nothing, if so.
    flaw: Option<String>,
}

/// Lists and checks these proofs, or all that a replica keeps in its data directory.
///
/// # Errors
/// If the cluster file or the directory cannot be read.
pub(crate) fn list(cluster: &Path, data: &Path, files: Vec<PathBuf>) -> anyhow::Result<Listing> {
    let file = ClusterFile::load(cluster)?;
    if !files.is_empty() {
        let proofs = files.into_iter().map(|path| check(&file, path)).collect();
        return Ok(Listing { proofs, seen: Sightings::new() });
    }
    let identity = data.join("identity");
    File::open(&identity).with_context(|| {
        format!("{} cannot be read; --data names a replica's directory", identity.display())
    })?;
    let directory = data.join(DIRECTORY);
    let proofs = proofs(&directory)?.into_iter().map(|name| check(&file, directory.join(name)));
    Ok(Listing { proofs: proofs.collect(), seen: read_seen(&directory)? })
}

fn check(file: &ClusterFile, path: PathBuf) -> Listed {
    let proof = match read(&path) {
        Ok(proof) => proof,
        Err(error) => {
            let flaw = Some(format!("{error:#}"));
            let (accused, client, offence, caught) = (None, None, None, None);
            return Listed { file: path, accused, client, offence, caught, flaw };
        }
    };
    let cluster = file.cluster();
    let accused = proof.evidence.accused(&cluster);
    let client = match accused {
        Some(Principal::Client(id)) => file.clients.get(&id).map(|client| client.name.clone()),
        _ => None,
    };
    Listed {
        file: path,
        accused: accused.map(|accused| accused.to_string()),
        client,
        offence: Some(offence(&proof.evidence)),
        caught: Some(proof.caught),
        flaw: judge(&cluster, &proof, accused).err().map(|error| error.to_string()),
    }
}

fn read(path: &Path) -> anyhow::Result<Proof> {
    let mut bytes = Vec::new();
    let most = 2 * MESSAGE_BYTES_MAX as u64 + 4096;
    File::open(path)?.take(most).read_to_end(&mut bytes)?;
    let encoded = bytes.strip_prefix(MAGIC).context("it is not evidence of this version")?;
    codec::decode(encoded).context("it is damaged")
}

fn judge(cluster: &Cluster, proof: &Proof, accused: Option<Principal>) -> anyhow::Result<()> {
    ensure!(proof.cluster == cluster.id, "it is about another cluster than this cluster file");
    if let Some(Principal::Client(id)) = accused
        && !cluster.clients.contains_key(&id)
    {
        bail!("client {id} is not in this cluster file: take the one that was made for this client")
    }
    ensure!(proof.evidence.held(cluster), "a signature is not valid, or these messages are legal");
    Ok(())
}

impl Listing {
    /// Whether all proofs hold.
    pub(crate) fn holds(&self) -> bool {
        self.proofs.iter().all(|proof| proof.flaw.is_none())
    }

    /// The listing for people.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |line: String| writeln!(text, "{line}").expect("a string grows");
        for Listed { file, accused, client, offence, caught, flaw } in &self.proofs {
            let file = file.display();
            if let Some(flaw) = flaw {
                line(format!("NO PROOF  {file}: {flaw}"));
                continue;
            }
            let who = accused.as_deref().unwrap_or("nobody");
            let name = client.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
            line(format!("PROVEN    {who}{name} {}", offence.as_deref().unwrap_or_default()));
            line(format!("          on {}; proof: {file}", date(caught.unwrap_or(0))));
        }
        for (who, reasons) in &self.seen {
            for (why, seen) in reasons {
                let (first, last) = (date(seen.first), date(seen.last));
                line(format!("SEEN      {who}: {why} {}, first {first}, last {last}", seen.times));
            }
        }
        if self.proofs.is_empty() && self.seen.is_empty() {
            line("nothing is known against any member".to_owned());
        }
        let proven = self.proofs.iter().any(|proof| proof.flaw.is_none()).then_some(PROVEN_MEANS);
        let seen = (!self.seen.is_empty()).then_some(SEEN_MEANS);
        let legend: Vec<_> = proven.into_iter().chain(seen).collect();
        if !legend.is_empty() {
            line(format!("\n{}", legend.join("\n")));
        }
        text
    }
}

const PROVEN_MEANS: &str = "PROVEN: anybody with the cluster file can check the signatures with \
                            `bftfs-node evidence --cluster FILE PROOF`.";
const SEEN_MEANS: &str = "SEEN: only this replica saw it, which proves nothing to others.";

fn date(seconds: u64) -> String {
    // Later dates cannot be written.
    let seconds = seconds.min(253_402_300_799);
    format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}
