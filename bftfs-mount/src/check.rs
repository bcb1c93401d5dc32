//! `bftfs-mount --check`: why a mount is slow or stuck. It needs nothing of the mount's process,
//! which may hang itself.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bftfs_client::{ClientHandle, ClientSettings, Readiness, await_level};
use bftfs_config::input::printable;
use bftfs_config::{ClusterFile, Identity};
use bftfs_fs::{Call, Credentials, Operation};
use bftfs_net::LinkFailure;
use bftfs_proto::client::How;
use bftfs_proto::types::ReplicaId;
use rustix::system::uname;

use crate::cli::Cli;
use crate::fuse::NEEDS_PAGE_CACHE;
use crate::mountpoint::{self, MountPointError};
use crate::request_timeout;

/// How long replicas, the cluster and the directory have to answer.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause between looks at the last replicas, after a quorum has answered.
const REST: Duration = Duration::from_millis(500);
const OUTDATED: &str = "of the changes of replicas, and cannot be written. After more of them, no \
    mount can start with it: make it and its directory writable, or replace it with the file from \
    `bftfs-node admin set NAME --out FILE`";

/// Prints which replicas answer, and how fast the cluster and the mount do. Returns whether the
/// cluster works and has the level that a mount needs, and with `--all-replicas` whether all
/// answer.
///
/// # Errors
/// If a file cannot be used.
pub fn run(cli: &Cli) -> anyhow::Result<bool> {
    let cluster = ClusterFile::load(&cli.cluster)?;
    let identity = Identity::load(&cli.cert, &cli.key)?;
    let client = ClientHandle::spawn_with(
        &cli.cluster,
        &cli.cert,
        &cli.key,
        ClientSettings::direct(PATIENCE),
    )?;
    let mut readiness = client.ready(PATIENCE);
    let began = Instant::now();
    while readiness.is_ready() && !readiness.missing.is_empty() && began.elapsed() < PATIENCE {
        thread::sleep(REST);
        readiness = client.ready(PATIENCE);
    }
    replicas(&cluster, &readiness).lines().for_each(say);
    let days = identity.days_left().unwrap_or_default();
    let valid = format!("is valid for {days} more days");
    let valid = if cluster.is_joint() { "does not expire" } else { &valid };
    say(&format!("certificate  {} {valid}", cli.cert.display()));
    let call = Call { credentials: Credentials::default(), operation: Operation::Null };
    let start = Instant::now();
    let answer = client.call(call.encode(), How::Ordered, PATIENCE);
    let took = start.elapsed();
    let name = printable(&cluster.name);
    match &answer {
        Ok(_) => say(&format!("cluster      {name} agrees on a call in {took:.1?}")),
        Err(failure) => say(&format!("cluster      {name} does not answer: {failure}")),
    }
    let may_mount = answer.is_ok()
        && await_level(&client.connection(), Duration::ZERO)
            .inspect_err(|why| say(&format!("level        {why}")))
            .is_ok();
    say(&format!("mount        {}", directory(&cli.mountpoint)));
    say(&format!("kernel       {}", kernel(&uname().release().to_string_lossy())));
    if let Some(warning) = request_timeout::warning() {
        say(&format!("warning      {warning}"));
    }
    let members = client.members();
    ClusterFile::update_of(cluster.id, &cli.cluster, &members);
    let written = ClusterFile::load(&cli.cluster).unwrap_or(cluster).members.generation;
    if let missed @ 1.. = members.generation.saturating_sub(written) {
        say(&format!("warning      {} lacks {missed} {OUTDATED}", cli.cluster.display()));
    }
    // Otherwise the session expires.
    let _closed = client.close();
    Ok(may_mount && (!cli.all_replicas || readiness.missing.is_empty()))
}

/// If a reader such as head(1) has left, the session is still closed, and the exit status is true.
fn say(line: &str) {
    let _printed = writeln!(io::stdout(), "{line}");
}

fn replicas(cluster: &ClusterFile, readiness: &Readiness) -> String {
    let mut lines = String::new();
    for (id, member) in (0..).map(ReplicaId).zip(&cluster.replicas) {
        let missing = readiness.missing.iter().find(|(missing, _)| *missing == id);
        let state = missing.map_or_else(
            || "answers".into(),
            |(_, why)| {
                let address = why.address.filter(|dialled| *dialled != member.address);
                LinkFailure { address, ..why.clone() }.to_string()
            },
        );
        let _ = writeln!(lines, "replica {id:<4} {}: {state}", member.address);
    }
    lines
}

/// What the directory does. The thread that looks may hang for ever.
fn directory(point: &Path) -> String {
    let shown = point.display();
    let (answered, answer) = mpsc::channel();
    let (path, start) = (point.to_owned(), Instant::now());
    thread::spawn(move || answered.send(mountpoint::check(&path)));
    match answer.recv_timeout(PATIENCE) {
        Ok(Err(MountPointError::AlreadyMounted(_))) => {
            format!("{shown} answers in {:.1?}", start.elapsed())
        }
        Ok(Err(error)) => error.to_string(),
        Ok(Ok(_)) => format!("nothing is mounted on {shown}"),
        Err(_) => format!("{shown} does not answer within {PATIENCE:?}: see the mount's log"),
    }
}

/// What a kernel of this release lacks. Only a mount learns whether a distribution has added it.
/// Whether a release of Linux is older than a version.
pub(crate) fn is_older(release: &str, version: [u32; 2]) -> bool {
    release.split(['.', '-', '+']).map_while(|number| number.parse::<u32>().ok()).lt(version)
}

fn kernel(release: &str) -> String {
    if is_older(release, [6, 6]) {
        format!("Linux {release} is older than 6.6. Without a backport, {NEEDS_PAGE_CACHE}")
    } else {
        format!("Linux {release} lacks nothing")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn kernels_before_6_6_lack_shared_mappings_with_direct_io() {
        for (release, lacks) in [
            ("5.15.0-91-generic", true),
            ("6.1.0-59-amd64", true),
            ("6.6.0", false),
            ("6.12.9+bpo-amd64", false),
            ("7.0-rc1", false),
        ] {
            assert_eq!(super::kernel(release).contains("MAP_SHARED"), lacks, "{release}");
        }
    }
}
