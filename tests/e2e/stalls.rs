//! Logs that nobody reads and files that hang: replicas and mounts serve all the same.

use std::fs;
use std::io::{Write as _, read_to_string};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_dev::{Counters, LogPipe, MountGuard, MountMode, MountRequest, find, wait_until};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use serde_json::Value;

use crate::lab::{Lab, with_cluster};

const PATIENCE: Duration = Duration::from_secs(120);
const GAP: &str = "lines were dropped here";

/// Shell commands that run a program with a talkative log in this pipe.
fn talkative(program: &str, pipe: &LogPipe) -> String {
    format!("RUST_LOG=trace exec {program} \"$@\" 2>{}", pipe.path().display())
}

fn restart_with(lab: &Lab, id: u32, pipe: &LogPipe) -> Result<()> {
    let (node, mut shell) = (lab.cluster.node_command(id)?, Command::new("sh"));
    shell.args(["-c", &talkative("\"$0\"", pipe)]).arg(node.get_program()).args(node.get_args());
    lab.cluster.replica(id)?.stop()?;
    lab.cluster.replica(id)?.start(&mut shell)?;
    let answers = || lab.cluster.status_of(id).counters.is_some();
    ensure!(wait_until(PATIENCE, answers), "replica {id} does not answer");
    Ok(())
}

fn mount_with(lab: &Lab, pipe: &LogPipe, port: u16) -> Result<MountGuard> {
    let programs = lab.directory("programs")?;
    let (script, program) = (programs.join("bftfs-mount"), find("bftfs-mount")?);
    fs::write(&script, format!("#!/bin/sh\n{}\n", talkative(&program.to_string_lossy(), pipe)))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let request = MountRequest::new(&lab.directory("files")?, MountMode::Strict);
    let extra = vec![format!("--http={port}")];
    lab.cluster.mount(&MountRequest { programs: Some(programs), extra, ..request })
}

fn has_dropped(counters: Option<Counters>) -> bool {
    counters.is_some_and(|it| it.other.get("log_lines_dropped").and_then(Value::as_u64) > Some(0))
}

#[test]
fn stalled_logs_drop_lines_and_hold_up_neither_calls_nor_an_exit() {
    with_cluster(1, |lab| {
        let logs = lab.directory("logs")?;
        let logs = ["replica", "mount"].map(|name| logs.join(name));
        let pipes = [LogPipe::to(&logs[0])?, LogPipe::to(&logs[1])?];
        pipes.iter().try_for_each(LogPipe::stall)?;
        restart_with(lab, 0, &pipes[0])?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let mount = mount_with(lab, &pipes[1], port)?;
        let replica = || lab.cluster.status_of(0).counters;
        while !has_dropped(replica()) || !has_dropped(mount.counters().ok()) {
            fs::write(mount.point().join("file"), vec![7; 1 << 18])?;
        }
        let mut http = TcpStream::connect(("127.0.0.1", port))?;
        http.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let metrics = read_to_string(http)?;
        let count = metrics.lines().find_map(|it| it.strip_prefix("bftfs_log_lines_dropped_total"));
        ensure!(count.is_some_and(|count| !count.ends_with(" 0")), "{metrics}");

        pipes.iter().for_each(LogPipe::resume);
        for log in &logs {
            let tells =
                || String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).contains(GAP);
            ensure!(wait_until(PATIENCE, tells), "{} does not show the gap", log.display());
        }

        pipes.iter().try_for_each(LogPipe::stall)?;
        for process in [mount.process(), lab.cluster.replica(0)?] {
            process.signal(Signal::TERM)?;
            ensure!(process.ended_within(PATIENCE), "{process:?} waits for its log");
        }
        Ok(())
    });
}

/// Whoever opens the file from now on waits for ever.
fn hang(file: &Path) -> Result<()> {
    fs::remove_file(file)?;
    Ok(mkfifoat(CWD, file, Mode::RUSR)?)
}

#[test]
fn a_replica_serves_while_its_certificates_and_cluster_file_hang() {
    with_cluster(1, |lab| {
        let (dir, own) = (lab.cluster.dir(), lab.directory("own")?);
        for name in ["cluster.toml", "ca.crt"] {
            fs::copy(dir.join(name), own.join(name))?;
            hang(&dir.join(name))?;
        }
        hang(&lab.cluster.replica_dir(0).join("replica.crt"))?;

        let request = MountRequest::new(&lab.directory("files")?, MountMode::Strict);
        let cluster_file = Some(own.join("cluster.toml"));
        let mount = lab.cluster.mount(&MountRequest { cluster_file, ..request })?;
        fs::write(mount.point().join("file"), "text")?;
        ensure!(lab.cluster.status_of(0).counters.is_some(), "it gives no status");
        Ok(())
    });
}
