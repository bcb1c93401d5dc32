//! `bftfs-certs`: creates and shows the certificates of a cluster.

mod init_command;
mod joint_commands;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context as _, bail};
use bftfs_certs::{
    DAYS_MAX, Subject, check_renewed, cluster_path, finish_new_ca, leaf_paths, make_client, new_ca,
    renew, renew_all, replace_key, replace_replica, subjects,
};
use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::dir_option;
use bftfs_config::headings::{self, Headings};
use bftfs_config::hosts::Place;
use bftfs_config::identity::Certificate;
use bftfs_config::input::parse_days;
use bftfs_proto::Digest;
use bftfs_proto::types::ReplicaId;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use signal_hook::consts::SIGPIPE;
use signal_hook::flag::register_conditional_default;

const HEADINGS: &Headings = &[
    ("A joint cluster", &["member", "found", "request"]),
    ("A cluster of one owner", &["init", "client", "new-key", "new-ca"]),
    ("Any cluster", &["show", "renew", "replica", "follow"]),
];

/// Creates and shows the certificates of a bftfs cluster.
#[derive(Parser)]
#[command(version = bftfs_config::VERSION, after_help = "BFTFS_DIR is the default of every --dir.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create this organisation's keys as a founder
    ///
    /// It hands the public file to the other founders of the joint cluster.
    Member(joint_commands::Member),
    /// Assemble the cluster file from the founders' files
    ///
    /// It prints the fingerprint of the joint cluster. All founders give the same options.
    Found(joint_commands::Found),
    /// Create the key of a client, and its request for access
    ///
    /// The request is a public file, for a joint cluster.
    Request(joint_commands::Request),
    /// Create the CA, certificates, keys and cluster file
    ///
    /// They make the directory of a cluster of one owner.
    Init(init_command::Init),
    /// Create the key and certificate of a client
    ///
    /// This is for a cluster of one owner. `bftfs-node admin add` admits the client.
    Client {
        /// The cluster's directory
        #[arg(long)]
        dir: PathBuf,
        /// Days until its certificate expires
        #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
        days: u32,
        /// Has no effect: only `init` lists clients in the cluster file
        #[arg(long, hide = true)]
        unlisted: bool,
        /// The client's name
        name: String,
    },
    /// Renew certificates without changing their keys
    ///
    /// The owner of a cluster then puts each in place of the old one; no restart is needed.
    Renew {
        /// The directory of the cluster's owner, or of this machine in a joint cluster
        #[arg(long, default_value = joint_commands::DIR)]
        dir: PathBuf,
        /// Days until they expire [default: 36500]
        #[arg(long, value_parser = parse_days)]
        days: Option<u32>,
        /// The owners, such as replica-0 or client-alice [default: all in the directory. Clients
        /// keep their dates if these have passed, or were chosen and --days is not given]
        members: Vec<String>,
    },
    /// Replace a CA that expires, or whose key was stolen
    ///
    /// The cluster runs meanwhile. This says what to do next.
    NewCa {
        /// The cluster's directory
        #[arg(long)]
        dir: PathBuf,
        /// Do not trust the old CA any more
        #[arg(long)]
        finish: bool,
    },
    /// Create a new key for a client whose key was lost or compromised
    NewKey {
        /// The cluster's directory
        #[arg(long)]
        dir: PathBuf,
        /// Days until its certificate expires
        #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
        days: u32,
        /// The client's name
        name: String,
    },
    /// Create a key for a replica, and say what to do next
    ///
    /// That adds a replica, or replaces its machine or its key, while the cluster runs.
    Replica {
        /// The directory of the cluster's owner, or of this machine in a joint cluster
        #[arg(long, default_value = joint_commands::DIR)]
        dir: PathBuf,
        /// Days until its certificate expires
        #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
        days: u32,
        /// The IP address or host name of the new machine, and :PORT if the port is not 4800
        /// [default: the present address, if there is one]
        #[arg(long)]
        address: Option<Place>,
        /// The replica's id. The next one after the last is that of an additional replica
        replica: u32,
    },
    /// Give a client's machine the file of its restored cluster
    ///
    /// It keeps its own entry. `bftfs-mount -o restored=FILE` does the same, and mounts.
    Follow {
        /// The directory of this machine
        #[arg(long, default_value = joint_commands::DIR)]
        dir: PathBuf,
        /// The fingerprint of a joint cluster, from organisations other than the file's sender
        #[arg(long, value_name = "DIGITS")]
        fingerprint: Option<String>,
        /// Then start or restart this unit of systemd, such as bftfs-mount@srv-files. May be
        /// repeated
        #[arg(long, value_name = "UNIT")]
        restart: Vec<String>,
        /// The new cluster file
        file: PathBuf,
    },
    /// Show the members of a cluster
    Show {
        /// The directory of the cluster's owner, or of this machine in a joint cluster
        #[arg(long, default_value = joint_commands::DIR)]
        dir: PathBuf,
    },
}

/// The address of a replica's next machine. Says what becomes of its name.
fn next_address(place: Option<&Place>, replica: u32) -> Option<SocketAddr> {
    if let Some(advice) = place?.advice(ReplicaId(replica)) {
        eprintln!("{advice}");
    }
    Some(place?.address)
}

fn main() -> ExitCode {
    // When a reader such as head(1) closes the pipe, the program ends silently.
    let _registered = register_conditional_default(SIGPIPE, Arc::new(AtomicBool::new(true)));
    let arguments = Vec::from_iter(std::env::args_os());
    let command = headings::add(Cli::command(), HEADINGS);
    let matches = dir_option::matches(command, &arguments, |dir, file| dir.join(file));
    let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    match run(cli.unwrap_or_else(|error| error.exit()).command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bftfs-certs: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    let is_joint = |dir| ClusterFile::load(&cluster_path(dir)).is_ok_and(|file| file.is_joint());
    match &command {
        Command::Renew { dir, days, members } if is_joint(dir) => {
            joint_commands::renew(dir, days.unwrap_or(DAYS_MAX), members)
        }
        Command::Replica { dir, days, address, replica } if is_joint(dir) => {
            let address = next_address(address.as_ref(), *replica);
            joint_commands::replica(dir, *days, address, ReplicaId(*replica))
        }
        Command::Show { dir } if is_joint(dir) => joint_commands::show(dir),
        _ => run_other(command),
    }
}

/// Runs a command that finds no joint cluster, or is never for one.
fn run_other(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Member(member) => member.run()?,
        Command::Found(found) => found.run()?,
        Command::Request(request) => request.run()?,
        Command::Init(init) => {
            let (file, steps) = init.run()?;
            println!("created {}", init.dir.display());
            show(&init.dir, &file);
            print!("{steps}");
        }
        Command::Client { dir, days, name, .. } => new_client(&dir, days, &name)?,
        Command::Renew { dir, days, members } => renew_some(&dir, days, &members)?,
        Command::NewCa { dir, finish } => replace_ca(&dir, finish)?,
        Command::NewKey { dir, days, name } => new_key(&dir, days, &name)?,
        Command::Replica { dir, days, address, replica } => {
            new_replica(&dir, days, next_address(address.as_ref(), replica), ReplicaId(replica))?;
        }
        Command::Follow { dir, fingerprint, restart, file } => {
            follow(&dir, &file, fingerprint.as_deref())?;
            restart_units(&restart)?;
        }
        Command::Show { dir } => show(&dir, &ClusterFile::load(&cluster_path(&dir))?),
    }
    Ok(())
}

fn new_client(dir: &Path, days: u32, name: &str) -> anyhow::Result<()> {
    make_client(dir, name, days).context("no client was created")?;
    let own = dir.join(Subject::Client(name.into()).dir()).display().to_string();
    println!("created client \"{name}\"; an administrator admits it with");
    println!("  bftfs-node admin ... add {name} --certificate {own}/client.crt \\");
    println!("    --out {own}/cluster.toml {}", joint_commands::RULE);
    println!("Then {own} is all that its machine needs");
    println!("If a restored cluster knows \"{name}\" already, use `set {name} --as-before`");
    Ok(())
}

fn restart_units(units: &[String]) -> anyhow::Result<()> {
    if units.is_empty() {
        return Ok(());
    }
    let failed = format!("the cluster file is in place, but restarting {} failed", units.join(" "));
    let status = process::Command::new("systemctl").args(["restart", "--"]).args(units).status();
    if !status.with_context(|| format!("{failed}: cannot run systemctl"))?.success() {
        bail!("{failed}: see `systemctl status`");
    }
    Ok(())
}

fn follow(dir: &Path, restored: &Path, fingerprint: Option<&str>) -> anyhow::Result<()> {
    let path = cluster_path(dir);
    let is_new = bftfs_certs::follow(&path, &dir.join("client.crt"), restored, fingerprint);
    let is_new = is_new.context("nothing was changed")?;
    let when = if is_new { "now" } else { "already" };
    println!("{} {when} has the id {}", path.display(), ClusterFile::load(&path)?.id);
    if is_new {
        println!("Mounts that wait for the former cluster now give EIO: unmount, and mount again");
    }
    Ok(())
}

fn replace_ca(dir: &Path, finish: bool) -> anyhow::Result<()> {
    if finish {
        check_renewed(dir).and_then(|()| finish_new_ca(dir)).context("the old CA stays trusted")?;
        println!("{}/ca.crt trusts only the new CA: copy it to every machine", dir.display());
    } else {
        new_ca(dir).context("the cluster keeps its CA")?;
        println!("{}", AFTER_NEW_CA.replace("DIR", &dir.display().to_string()));
    }
    Ok(())
}

fn new_key(dir: &Path, days: u32, name: &str) -> anyhow::Result<()> {
    let listed = replace_key(dir, name, days).context("the client keeps its key")?;
    let (certificate, key) = leaf_paths(dir, &Subject::Client(name.to_owned()));
    println!("client \"{name}\" has a new key, {}", key.display());
    if listed {
        println!(
            "{} has been updated: replicas get it before their next start",
            cluster_path(dir).display()
        );
    }
    println!("An administrator replaces the old key with");
    print!("  bftfs-node admin ... set {name} --certificate {}", certificate.display());
    // A listed client has its cluster file already, and `--out` overwrites none.
    if !listed {
        print!(" \\\n    --out {}", certificate.with_file_name("cluster.toml").display());
    }
    println!();
    Ok(())
}

fn new_replica(
    dir: &Path,
    days: u32,
    address: Option<SocketAddr>,
    replica: ReplicaId,
) -> anyhow::Result<()> {
    let added = replica.0 as usize >= ClusterFile::load(&cluster_path(dir))?.count();
    let member = replace_replica(dir, replica, address, days);
    let member = member.with_context(|| format!("replica {replica} has no new key"))?;
    let subject = Subject::Replica(replica);
    let (certificate, _) = leaf_paths(dir, &subject);
    let steps = match address {
        Some(_) if added => AFTER_NEW_REPLICA,
        Some(_) => AFTER_NEW_MACHINE,
        None => AFTER_NEW_REPLICA_KEY,
    };
    let steps = steps.replace("OWN", &dir.join(subject.dir()).display().to_string());
    let steps = steps.replace("DIR", &dir.display().to_string());
    let steps = steps.replace("CERTIFICATE", &certificate.display().to_string());
    let steps = steps.replace("ADDRESS", &member.address.to_string());
    println!("replica {replica} has a new key. {}", steps.replace("ID", &replica.to_string()));
    Ok(())
}

const AFTER_NEW_REPLICA: &str = "\
To add it while the cluster runs:
  1. copy OWN to /etc/bftfs of its machine
  2. there: bftfs-node format, and start the replica
  3. bftfs-node admin --dir DIR \
       replica add --certificate CERTIFICATE --address ADDRESS";

const AFTER_NEW_MACHINE: &str = "\
To replace its machine while the cluster runs:
  1. copy OWN to /etc/bftfs of the new machine
  2. there: bftfs-node format, and start the replica
  3. bftfs-node admin --dir DIR \\
       replica set ID --certificate CERTIFICATE --address ADDRESS
The old machine stops by itself";

const AFTER_NEW_REPLICA_KEY: &str = "\
To replace its old key while the cluster runs:
  1. copy OWN to /etc/bftfs of its machine; the running replica still uses the old key
  2. bftfs-node admin --dir DIR \\
       replica set ID --certificate CERTIFICATE
The replica stops, and uses the new key when it is started again, as systemd does";

fn renew_some(dir: &Path, days: Option<u32>, members: &[String]) -> anyhow::Result<()> {
    let mut chosen = subjects(dir)?;
    let known = |name: &String| chosen.iter().any(|subject| subject.dir() == *name);
    if let Some(unknown) = members.iter().find(|name| !known(name)) {
        bail!("{} has no certificate of \"{unknown}\"", dir.display());
    }
    chosen.retain(|subject| members.is_empty() || members.contains(&subject.dir()));
    let kept = if members.is_empty() {
        renew_all(dir, days)
    } else {
        renew(dir, &chosen, days.unwrap_or(DAYS_MAX)).map(|()| Vec::new())
    };
    for name in kept.context("not all certificates were renewed")?.iter().map(Subject::dir) {
        eprintln!("{name} keeps its dates. For new ones, repeat this command with that name");
    }
    for subject in &chosen {
        show_certificate(dir, subject);
    }
    println!("Replace the old certificates with these: they are used from the next connection on");
    Ok(())
}

const AFTER_NEW_CA: &str = "\
There is a new CA, and DIR/ca.crt trusts it beside the old one. No restart is needed:
  1. copy DIR/ca.crt to /etc/bftfs of every replica and client
  2. bftfs-certs renew --dir DIR, and copy each new certificate to its machine
  3. bftfs-certs new-ca --dir DIR --finish, and copy DIR/ca.crt once more";

fn show(dir: &Path, file: &ClusterFile) {
    let cluster = file.cluster();
    println!("cluster {:?} {}", file.name, file.id);
    println!(
        "  {} replicas, {} of them may be faulty, quorum {}; durability {}",
        cluster.n(),
        cluster.f(),
        cluster.quorum(),
        file.durability
    );
    println!("  begins at level {}", file.level());
    let hosts = file.hosts();
    for (id, member) in (0..).zip(&file.replicas) {
        let subject = Subject::Replica(ReplicaId(id));
        let place = joint_commands::place(&hosts, id, member.address);
        println!("  replica {id} at {place}, key {}", Digest(member.key.0));
        show_certificate(dir, &subject);
    }
    for (id, member) in &file.clients {
        let subject = Subject::Client(member.name.clone());
        let admin = if member.admin { ", administrator" } else { "" };
        println!("  client {id} {:?}{admin}, key {}", member.name, Digest(member.key.0));
        show_certificate(dir, &subject);
    }
}

/// A member's certificate may be on another machine only.
fn show_certificate(dir: &Path, subject: &Subject) {
    let (path, _) = leaf_paths(dir, subject);
    match Certificate::load(&path) {
        Ok(leaf) => {
            println!("    {}: \"{}\", valid {}", path.display(), leaf.subject, leaf.validity);
        }
        Err(_) if matches!(path.try_exists(), Ok(false)) => {}
        Err(error) => println!("    {error}"),
    }
}
