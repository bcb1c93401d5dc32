//! The commands of `bftfs-certs` for joint clusters.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bftfs_certs::joint::{self, Founding, fingerprint, is_waiting};
use bftfs_certs::{DAYS_MAX, cluster_path, former_cluster_path, metadata_bound};
use bftfs_config::cluster_file::{ClusterFile, Durability};
use bftfs_config::hosts::{Host, Hosts, Place};
use bftfs_config::identity::Certificate;
use bftfs_config::input::{parse_count, parse_days};
use bftfs_proto::Digest;
use bftfs_proto::types::ReplicaId;
use clap::Args;

/// Where the other programs look for the files of a machine.
pub(crate) const DIR: &str = "/etc/bftfs";

/// The options without which `bftfs-node admin add` admits nobody.
pub(crate) const RULE: &str = "--subtree DIR --uids IDS --gids IDS";

const COMPARE: &str = "Compare the fingerprint with that of each other organisation, in \
                                  a way that none of them controls";

/// What each command that makes a certificate needs.
#[derive(Args)]
struct Machine {
    /// The directory of this machine; created if necessary
    #[arg(long, default_value = DIR)]
    dir: PathBuf,
    /// Days of validity that its certificates state. A joint cluster ignores their dates
    #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
    days: u32,
}

/// The options that `--like` takes from the former cluster.
#[derive(Args)]
#[group(conflicts_with = "like")]
pub(crate) struct Settings {
    /// What a vote must have reached before it is sent
    #[arg(long, value_enum, default_value_t)]
    durability: Durability,
    /// Maximum size of all files, such as 200M or 1T. Each replica's disk needs twice as much and
    /// 1G, because replaced data is removed later
    #[arg(long, default_value = "1T", value_parser = bftfs_config::input::parse_quota)]
    capacity: u64,
    /// Maximum number of files
    #[arg(long, default_value = "16M", value_parser = parse_count)]
    inodes: u64,
    /// Maximum size of metadata: names, attributes and other records. They take up to three
    /// times as much of each replica's disk [default: derived from capacity and inodes, 12G
    /// with their defaults]
    #[arg(long, value_parser = bftfs_config::input::parse_quota)]
    memory: Option<u64>,
}

impl Settings {
    pub(crate) fn named(&self, name: &str) -> Founding {
        let Self { durability, capacity, inodes, memory } = *self;
        let memory_bytes = memory.unwrap_or_else(|| metadata_bound(capacity, inodes));
        let (name, capacity_bytes, capacity_inodes) = (name.into(), capacity, inodes);
        Founding { name, durability, capacity_bytes, capacity_inodes, memory_bytes, level: None }
    }
}

#[derive(Args)]
pub(crate) struct Member {
    /// The name of the organisation, and of its administrator
    name: String,
    /// Where the others reach its replica: an IP address or a host name, and :PORT if the port is
    /// not 4800
    #[arg(long)]
    address: Place,
    /// Its host name, if that has another address on this machine than for the others
    #[arg(long, value_name = "NAME")]
    host: Option<Host>,
    /// The certificate from `bftfs-certs request NAME` on the machine of its administrator
    /// [default: a new key on this machine]
    #[arg(long, value_name = "FILE")]
    administrator: Option<PathBuf>,
    #[command(flatten)]
    machine: Machine,
}

impl Member {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let Self { name, mut address, host, administrator, machine: Machine { dir, days } } = self;
        address.host = host.or(address.host);
        let made = joint::make_member(&dir, &name, &address, administrator.as_deref(), days);
        let path = made.context("no keys were created")?;
        if let Some(host) = &address.host {
            println!("The others reach {host} at {}", address.address);
        }
        println!("Hand {} to the other founders. It is public; the keys stay here", path.display());
        println!("With the files of all, each of you runs: bftfs-certs found --name NAME FILE...");
        println!("For a restore, give --like OLD in place of --name NAME");
        Ok(())
    }
}

#[derive(Args)]
pub(crate) struct Found {
    /// The member files of all founders, in any order
    #[arg(required = true, value_name = "FILE")]
    members: Vec<PathBuf>,
    /// The cluster's name
    #[arg(long, required_unless_present = "like")]
    name: Option<String>,
    #[command(flatten)]
    settings: Settings,
    /// For a restore: your own copy of the former cluster file, which gives the name and the
    /// settings. It must not come from whoever keeps the backups
    #[arg(long, value_name = "OLD", conflicts_with = "name")]
    like: Option<PathBuf>,
    /// With --like: the id or the founder of a former replica whose organisation takes no part. Its
    /// place is kept for `bftfs-node admin replica set`. May be repeated for up to f replicas
    #[arg(long, value_name = "REPLICA", requires = "like", conflicts_with = "name")]
    absent: Vec<String>,
    #[command(flatten)]
    machine: Machine,
}

impl Found {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let dir = &self.machine.dir;
        let old = self.like.as_deref().map(ClusterFile::load).transpose()?;
        let file = self.found(old.as_ref()).context("no cluster was founded")?;
        show(dir)?;
        let mut next = "bftfs-node format, and start the replica";
        if let Some(old) = old {
            next = "bftfs-node restore --from BACKUPS, or bftfs-node format --import ARCHIVE";
            println!("{} proves the former backups", former_cluster_path(dir, &old.id).display());
            let (now, before) = (file.count(), old.count());
            if now != before {
                eprintln!(
                    "WARNING: the former cluster had {before} replicas, and this one has {now}. If \
                     that is not meant, check the member files and --absent"
                );
            }
        }
        if dir.join("replica.key").exists() {
            println!("{COMPARE}.\nIf all are the same: {next}");
        }
        Ok(())
    }

    fn found(&self, old: Option<&ClusterFile>) -> anyhow::Result<ClusterFile> {
        let Machine { dir, days } = &self.machine;
        if let Some(old) = old {
            let absent = self.absent.iter().map(|which| former_replica(old, which));
            let absent = absent.collect::<anyhow::Result<Vec<_>>>()?;
            return Ok(joint::found_like(dir, old, &self.members, &absent, *days)?);
        }
        let founding = self.settings.named(self.name.as_deref().unwrap_or_default());
        Ok(joint::found(dir, &founding, &self.members, *days)?)
    }
}

/// The replica of `old` with this id, or of the founder with this name.
fn former_replica(old: &ClusterFile, which: &str) -> anyhow::Result<ReplicaId> {
    let founded = || old.founders().into_iter().find(|(_, id)| old.clients[id].name == which);
    which.parse().ok().map(ReplicaId).or_else(|| Some(founded()?.0)).with_context(|| {
        format!("{} has no founder {which:?}: give --absent a replica's id", old.path.display())
    })
}

#[derive(Args)]
pub(crate) struct Request {
    /// The client's name
    name: String,
    #[command(flatten)]
    machine: Machine,
}

impl Request {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let Self { name, machine: Machine { dir, days } } = self;
        let (path, key) = joint::request(&dir, &name, days).context("no key was created")?;
        println!("client \"{name}\" has the key {}", Digest(key.0));
        println!("Hand {} to the administrators. It is public; the key stays here", path.display());
        println!("They run: bftfs-node admin add {name} --certificate FILE --out cluster.toml \\");
        println!("    {RULE}");
        println!("Put that file in {}, and check it with `bftfs-certs show`", dir.display());
        println!("An administrator, or a user with a new key, needs other steps: docs/repair.md");
        Ok(())
    }
}

pub(crate) fn renew(dir: &Path, days: u32, members: &[String]) -> anyhow::Result<()> {
    ensure!(members.is_empty(), "in a joint cluster each machine renews its own: give no names");
    for path in joint::renew(dir, days).context("no certificate was renewed")? {
        println!("{} is valid {}", path.display(), Certificate::load(&path)?.validity);
    }
    Ok(())
}

pub(crate) fn replica(
    dir: &Path,
    days: u32,
    address: Option<SocketAddr>,
    replica: ReplicaId,
) -> anyhow::Result<()> {
    let before = ClusterFile::load(&cluster_path(dir))?;
    let member = joint::replace_replica(dir, replica, address, days);
    let member = member.with_context(|| format!("replica {replica} has no new key"))?;
    let key = Digest(member.key.0);
    if before.principal(&member.key).is_some() {
        println!("replica {replica} keeps the new key {key}, which waits for its place");
        println!("For another one, remove {} first", dir.join("replica.key").display());
    } else {
        println!("replica {replica} has the new key {key}");
    }
    if !is_waiting(&before) {
        println!("fingerprint {}", fingerprint(&before));
        println!("That is of the cluster file as it was. {COMPARE}");
    }
    let is_new = replica.0 as usize >= before.count();
    let change = if is_new { "add".to_owned() } else { format!("set {replica}") };
    println!("  1. unless this machine has its data already: bftfs-node format, and start it");
    println!("  2. hand {} to the administrators, who run", dir.join("replica.crt").display());
    println!(
        "     bftfs-node admin replica {change} --certificate FILE --address {}",
        member.address
    );
    Ok(())
}

/// The address of a replica, and its host name if it has one.
pub(crate) fn place(hosts: &Hosts, id: u32, address: SocketAddr) -> String {
    let host = hosts.get(&ReplicaId(id));
    host.map_or_else(|| address.to_string(), |host| format!("{address} ({host})"))
}

pub(crate) fn show(dir: &Path) -> anyhow::Result<()> {
    let file = ClusterFile::load(&cluster_path(dir))?;
    let cluster = file.cluster();
    let own = ["replica.crt", "client.crt"].map(|name| Certificate::load(&dir.join(name)).ok());
    let is_here = |key| own.iter().flatten().any(|own| own.key == key);
    let here = |key| if is_here(key) { "\n    on this machine" } else { "" };
    println!("joint cluster {:?} {}", file.name, file.id);
    println!("  {} replicas, {} of them may be faulty", cluster.n(), cluster.f());
    println!(
        "  founded with durability {}, {} bytes, {} inodes, {} bytes of metadata",
        file.durability,
        file.capacity_bytes,
        file.capacity_inodes,
        file.memory_bytes.unwrap_or(u64::MAX)
    );
    println!("  begins at level {}", file.level());
    let hosts = file.hosts();
    for (id, it) in (0..).zip(&file.replicas) {
        let place = place(&hosts, id, it.address);
        if file.is_absent(ReplicaId(id)) {
            println!("  replica {id} at {place} is absent: `admin replica set` fills its place");
        } else {
            println!("  replica {id} at {place}, key {}{}", Digest(it.key.0), here(it.key));
        }
    }
    for (id, it) in &file.clients {
        let (name, founder) = (&it.name, if it.admin { ", founder" } else { "" });
        println!("  client {id} \"{name}\"{founder}, key {}{}", Digest(it.key.0), here(it.key));
    }
    if is_waiting(&file) {
        println!("A replica waits for its place: until then, this file differs from the others");
    } else {
        println!("fingerprint {}", fingerprint(&file));
    }
    Ok(())
}
