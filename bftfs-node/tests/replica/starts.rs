//! What a replica tells a service manager while it starts.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::net::UnixDatagram;

use super::*;

/// The socket of a service manager, and the command with which that runs replica 0.
fn managed(cluster: &Cluster) -> (UnixDatagram, Command) {
    let (path, mut run) = (cluster.dir.path().join("notify"), cluster.command(0));
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    run.env("NOTIFY_SOCKET", path);
    (manager, run)
}

fn next(manager: &UnixDatagram) -> String {
    let mut bytes = [0; 256];
    let length = manager.recv(&mut bytes).expect("the manager hears of the replica");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn a_slow_start_is_ready_and_feeds_the_watchdog_before_the_store_is_open() {
    let mut cluster = Cluster::format(1, None, LEVEL);
    // The start lasts until the certificate comes through a pipe.
    let (certificate, _) = leaf_paths(cluster.dir.path(), &Subject::Replica(ReplicaId(0)));
    let aside = certificate.with_extension("aside");
    fs::rename(&certificate, &aside).unwrap();
    assert!(Command::new("mkfifo").arg(&certificate).status().unwrap().success());
    let (manager, run) = managed(&cluster);
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"WATCHDOG_USEC=300000 WATCHDOG_PID=$$ exec "$0" "$@""#]);
    shell.arg(run.get_program()).args(run.get_args()).stderr(File::create(cluster.log(0)).unwrap());
    shell.envs(run.get_envs().filter_map(|(name, value)| Some((name, value?))));
    cluster.replicas[0] = Some(shell.spawn().unwrap());
    for _ in 0..3 {
        let told = next(&manager);
        let words = ["READY=1", "opens its store", "WATCHDOG=1"];
        assert!(words.iter().all(|it| told.contains(it)), "{told}");
    }

    let mut pipe = File::options().write(true).open(&certificate).unwrap();
    fs::rename(&aside, &certificate).unwrap();
    pipe.write_all(&fs::read(certificate).unwrap()).unwrap();
    drop(pipe);
    while !next(&manager).contains("STATUS=replica 0 of") {}
    assert_eq!(next(&manager).trim(), "WATCHDOG=1");
    mkdir(&cluster.client("alice"), "served").unwrap();
}

#[test]
fn a_start_that_fails_at_once_is_never_ready() {
    let cluster = Cluster::format(1, None, LEVEL);
    let (manager, mut run) = managed(&cluster);
    manager.set_nonblocking(true).unwrap();
    for broken in [cluster.data(0).join("identity"), cluster_path(cluster.dir.path())] {
        fs::write(broken, "nonsense").unwrap();
        assert_eq!(run.status().unwrap().code(), Some(1));
        assert_eq!(manager.recv(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}
