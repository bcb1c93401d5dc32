//! The columns that can be requested, and their set-up.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::testbed::{Isolation, Link, REPLICA_HOSTS, Testbed};
use clap::Args;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::clusters::{self, ClusterColumn, Clusters, REPLICAS};
use crate::guarantees::{self, Guarantees, ObservedGuarantees};
use crate::interrupt;
use crate::local_disk::{file_system, spread_subdirectories};
use crate::passthrough::child::PassthroughChild;
use crate::peers::{Peer, Peers};
use crate::report::RunPaths;
use crate::setting::{Setting, Settings};
use crate::target::{External, Target};

/// The columns of a benchmark that has no choice of its own.
pub(crate) const USUAL: [&str; 3] = ["strict", "ro-lookup", "nr"];

/// The targets to measure, and where they keep their data.
#[derive(Debug, Args)]
pub(crate) struct Chosen {
    /// Measure a directory under this name; may be repeated
    #[arg(long = "target", value_name = "NAME=DIR", value_parser = pair)]
    targets: Vec<(String, String)>,
    /// Own columns: strict, relatime, ro-lookup, nr, nr-relatime, nr-ro-lookup, each also with the
    /// suffixes -nocache (-o cache=none, which strict and nr always have) or -write-behind
    /// (-o write_behind), -actimeo (caches like NFS, for 60 s), -async-write (-o async_write) and
    /// -replicated (no fsync before votes), in this order; ext4 and passthrough. With +down or
    /// +ROLE at the end, one backup is down or Byzantine
    #[arg(
        long,
        value_name = "NAME,NAME",
        value_delimiter = ',',
        default_values = USUAL,
        default_value_if("targets", clap::builder::ArgPredicate::IsPresent, None)
    )]
    columns: Vec<Column>,
    /// Other file systems for comparison: ext4, passthrough, nfs-sync, gluster3, sshfs. Needs
    /// root; missing packages are installed with apt-get
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = peer)]
    peers: Vec<Column>,
    /// Numbers of replicas of the replicated columns
    #[arg(
        long,
        value_name = "N,N",
        value_delimiter = ',',
        default_values_t = [REPLICAS],
        value_parser = clusters::replicas
    )]
    replicas: Vec<u32>,
    #[command(flatten)]
    pub paths: RunPaths,
}

impl Chosen {
    /// Returns the peers, unless one of them has no servers.
    pub(crate) fn network_peers(&self) -> Option<Vec<Peer>> {
        self.peers.iter().map(Column::peer).collect()
    }

    /// Returns own columns with each number of replicas, followed by the remaining peers.
    fn all(&self) -> Vec<Column> {
        let grown = self.columns.iter().flat_map(|column| match column {
            Column::Cluster(column) => {
                column.grown(&self.replicas).into_iter().map(Column::Cluster).collect()
            }
            other => vec![other.clone()],
        });
        let others = self.peers.iter().filter(|peer| !self.columns.contains(peer)).cloned();
        grown.chain(others).collect()
    }
}

fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn peer(name: &str) -> Result<Column, String> {
    match name.parse() {
        Ok(column @ (Column::Ext4 | Column::Passthrough | Column::Peer(_))) => Ok(column),
        _ => {
            let peers: Vec<_> = Peer::ALL.into_iter().map(Peer::name).collect();
            Err(format!("expected one of ext4, passthrough, {}", peers.join(", ")))
        }
    }
}

/// A target that the benchmark sets up itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Column {
    /// A plain directory on the local disk.
    Ext4,
    /// The passthrough file system over such a directory.
    Passthrough,
    /// A mount of a development cluster.
    Cluster(ClusterColumn),
    /// Another file system.
    Peer(Peer),
}

impl Column {
    fn name(&self) -> String {
        match self {
            Self::Ext4 => "ext4".to_owned(),
            Self::Passthrough => "passthrough".to_owned(),
            Self::Cluster(column) => column.name(),
            Self::Peer(peer) => peer.name().to_owned(),
        }
    }

    fn guarantees(&self) -> Guarantees {
        let (memory, disk) = ("in memory", "on the disk");
        match self {
            Self::Ext4 => Guarantees::new(memory, disk, "nothing"),
            Self::Passthrough => {
                Guarantees::new(memory, disk, "contents until size or times change")
            }
            Self::Cluster(column) => column.guarantees(),
            Self::Peer(peer) => peer.guarantees(),
        }
    }

    fn setting(&self) -> Setting {
        match self {
            Self::Ext4 | Self::Passthrough => Setting::LOCAL,
            Self::Cluster(column) => column.setting(),
            Self::Peer(_) => Setting::PEER,
        }
    }

    fn peer(&self) -> Option<Peer> {
        match self {
            Self::Peer(peer) => Some(*peer),
            Self::Ext4 | Self::Passthrough | Self::Cluster(_) => None,
        }
    }
}

impl FromStr for Column {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "ext4" => Ok(Self::Ext4),
            "passthrough" => Ok(Self::Passthrough),
            _ => {
                let peer = Peer::ALL.into_iter().find(|peer| peer.name() == name).map(Self::Peer);
                peer.or_else(|| ClusterColumn::parse(name).map(Self::Cluster))
                    .ok_or_else(|| format!("there is no column {name:?}"))
            }
        }
    }
}

/// Running targets and their servers; dropping it stops them.
#[derive(Debug)]
pub(crate) struct Setup {
    /// The targets in the order of the table.
    pub targets: Vec<Target>,
    /// A description of each target, for the report.
    pub notes: Value,
    /// What each target guarantees, for the report.
    pub guarantees: BTreeMap<String, ObservedGuarantees>,
    /// Peers that could not be set up, with the reasons.
    pub missing: BTreeMap<String, String>,
    /// The cache and the durability of each target.
    pub settings: Settings,
    /// Stopped after the clusters that run on it.
    _testbed: Option<Testbed>,
    /// Removed last, because it contains the targets.
    _dir: TempDir,
}

impl Setup {
    /// Returns the names of the targets, from left to right.
    pub(crate) fn order(&self) -> Vec<String> {
        self.targets.iter().map(|target| target.name.clone()).collect()
    }
}

/// Sets up all requested targets.
///
/// # Errors
/// If one of our own cannot be set up. Those that are running are stopped.
pub(crate) fn set_up(chosen: &Chosen) -> Result<Setup> {
    set_up_with(chosen, None)
}

/// As [`set_up`]. With a `link`, the columns of bftfs run on a testbed whose hosts have such links.
///
/// # Errors
/// Also if a column cannot run on the testbed.
pub(crate) fn set_up_with(chosen: &Chosen, link: Option<Link>) -> Result<Setup> {
    let dir = chosen.paths.temporary()?;
    let columns = chosen.all();
    let wanted: Vec<_> = columns.iter().filter_map(Column::peer).collect();
    let testbed = link.map(|link| start_testbed(&columns, dir.path(), link)).transpose()?;
    let mut servers = Servers {
        clusters: Clusters::default(),
        testbed: testbed.as_ref(),
        parent: &chosen.paths.dir,
        peers: Peers::prepare(&wanted, dir.path()),
    };
    let mut targets = Vec::new();
    let mut notes = serde_json::Map::new();
    let (mut missing, mut declared) = (BTreeMap::new(), BTreeMap::new());
    for column in &columns {
        eprintln!("setting up {}", column.name());
        match set_up_column(column, dir.path(), &mut servers) {
            Ok((target, note)) => {
                notes.insert(target.name.clone(), json!(note));
                declared.insert(target.name.clone(), column.guarantees());
                targets.push(target);
            }
            Err(error) if column.peer().is_some() => {
                interrupt::check()?;
                eprintln!("not measured: {}: {error:#}", column.name());
                missing.insert(column.name(), format!("{error:#}"));
            }
            Err(error) => return Err(error),
        }
    }
    for (name, path) in &chosen.targets {
        let target = Target::external(name, Path::new(path))?;
        notes.insert(name.clone(), json!(file_system(&target.dir)));
        targets.push(target);
    }
    check_names(&targets)?;
    let guarantees = match chosen.peers.is_empty() {
        true => BTreeMap::new(),
        false => guarantees::check(&targets, declared, dir.path())?,
    };
    drop(servers);
    let own = columns.iter().map(|column| (column.name(), column.setting()));
    let given = chosen.targets.iter().map(|(name, _)| (name.clone(), Setting::UNKNOWN));
    let (notes, settings) = (Value::Object(notes), own.chain(given).collect());
    Ok(Setup { targets, notes, guarantees, missing, settings, _testbed: testbed, _dir: dir })
}

/// Starts a testbed in `dir`, if it can hold `columns`.
fn start_testbed(columns: &[Column], dir: &Path, link: Link) -> Result<Testbed> {
    let start = || {
        for column in columns {
            let name = column.name();
            match column {
                Column::Peer(_) => bail!("{name} does not run on the testbed: leave it out"),
                Column::Cluster(column) => ensure!(
                    column.replicas() <= REPLICA_HOSTS,
                    "the testbed has hosts for {REPLICA_HOSTS} replicas: leave {name} out"
                ),
                Column::Ext4 | Column::Passthrough => {}
            }
        }
        ensure!(
            columns.iter().any(|column| matches!(column, Column::Cluster(_))),
            "only columns of bftfs run on the testbed: name one with --columns"
        );
        Testbed::start_with(&dir.join("testbed"), link, Isolation::Network)
    };
    start().context("--delay and --rate")
}

fn check_names(targets: &[Target]) -> Result<()> {
    ensure!(!targets.is_empty(), "nothing to measure: give --target NAME=DIR or --columns NAME");
    for (index, target) in targets.iter().enumerate() {
        let twice = targets[..index].iter().any(|other| other.name == target.name);
        ensure!(!twice, "two targets are called {}", target.name);
    }
    Ok(())
}

/// What columns run on.
struct Servers<'a> {
    clusters: Clusters,
    testbed: Option<&'a Testbed>,
    /// The parent of the clusters' directories.
    parent: &'a Path,
    peers: Peers,
}

/// Sets up one column in `dir`. Returns the target and its description.
fn set_up_column(
    column: &Column,
    dir: &Path,
    servers: &mut Servers<'_>,
) -> Result<(Target, String)> {
    let name = column.name();
    let column_dir = dir.join(&name);
    fs::create_dir(&column_dir).with_context(|| format!("column {name} is requested twice"))?;
    match column {
        Column::Ext4 => {
            spread_subdirectories(&column_dir);
            let note = file_system(&column_dir);
            Ok((Target { name, dir: column_dir, backing: Box::new(External) }, note))
        }
        Column::Passthrough => {
            let child = PassthroughChild::mount(&column_dir)
                .context("the passthrough file system cannot be mounted")?;
            spread_subdirectories(child.data());
            let note = format!("FUSE passthrough to {}", file_system(child.data()));
            let dir = child.mount_point().to_owned();
            Ok((Target { name, dir, backing: Box::new(child) }, note))
        }
        Column::Cluster(column) => {
            let mount = servers
                .clusters
                .mount(*column, servers.testbed, servers.parent)
                .with_context(|| format!("column {name}: cannot mount a cluster"))?;
            let note = format!("{}, journals on {}", column.describe(), file_system(dir));
            let dir = mount.deployment.point().to_owned();
            Ok((Target { name, dir, backing: Box::new(mount) }, note))
        }
        Column::Peer(peer) => {
            let (mount, note) = servers.peers.mount(*peer, &column_dir)?;
            let dir = mount.point().to_owned();
            Ok((Target { name, dir, backing: Box::new(mount) }, note))
        }
    }
}
