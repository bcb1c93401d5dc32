//! Columns that are mounts of development clusters on this machine, with several replicas or, as
//! BFS-nr, with one.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};
use bftfs_adversary::Role;
use bftfs_dev::testbed::Testbed;
use bftfs_dev::{Durability, Lie, MountMode, UpOptions};
use bftfs_proto::config::REPLICAS_MAX;

use crate::deployment::{Deployment, Mount};
use crate::guarantees::Guarantees;
use crate::setting::Setting;
use crate::target::{Backing, Counters};

/// A cluster and how it is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterColumn {
    kind: Kind,
    mode: MountMode,
    cache: Cache,
    /// Whether names, attributes and contents are kept for a time, as by NFS.
    actimeo: bool,
    /// Whether new files are written back, as by NFS.
    async_write: bool,
}

/// What a mount keeps, and so when it sends changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cache {
    /// `-o cache=none`, and always in strict mode.
    None,
    /// The default.
    All,
    /// `-o write_behind`.
    Behind,
}

/// The properties of a cluster. Columns of the same kind share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    /// 1 for BFS-nr.
    replicas: u32,
    durability: Durability,
    trouble: Option<Trouble>,
}

/// What is wrong with the last replica, a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Down,
    Plays(Role),
}

impl Trouble {
    fn parse(name: &str) -> Option<Self> {
        if name == Self::Down.name() {
            Some(Self::Down)
        } else {
            name.parse().ok().map(Self::Plays)
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Plays(role) => role.name(),
        }
    }
}

/// Suffix of the columns whose votes do not wait for the disk.
pub(crate) const REPLICATED: &str = "-replicated";
/// Suffix of the columns that are mounted with `-o cache=none`.
const NOCACHE: &str = "-nocache";
/// Suffix of those with `-o write_behind`, in its place.
const WRITE_BEHIND: &str = "-write-behind";
/// Suffix of those with [`ACTIMEO_OPTION`], between [`NOCACHE`] and [`REPLICATED`].
const ACTIMEO: &str = "-actimeo";
/// Longer than a run of Andrew, so that a slower column does not also ask more often.
const ACTIMEO_OPTION: &str = "actimeo=60";
/// Suffix of those with `-o async_write`, after [`ACTIMEO`].
const ASYNC_WRITE: &str = "-async-write";
/// The clients of each cluster, one per kind of mount, and each also with the later suffixes.
const CLIENTS: [&str; 7] = [
    "strict",
    "relatime",
    "ro-lookup",
    "relatime-nocache",
    "ro-lookup-nocache",
    "relatime-write-behind",
    "ro-lookup-write-behind",
];
/// The default number of replicas.
pub(crate) const REPLICAS: u32 = 4;
/// The column of BFS-nr in strict mode.
pub(crate) const BFS_NR: &str = "nr";

impl ClusterColumn {
    /// Parses the name of a column.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (name, trouble) = match name.split_once('+') {
            Some((name, trouble)) => (name, Some(Trouble::parse(trouble)?)),
            None => (name, None),
        };
        let (base, durability) = match name.strip_suffix(REPLICATED) {
            Some(base) => (base, Durability::Replicated),
            None => (name, Durability::Sync),
        };
        let (base, async_write) =
            base.strip_suffix(ASYNC_WRITE).map_or((base, false), |base| (base, true));
        let (base, actimeo) = base.strip_suffix(ACTIMEO).map_or((base, false), |base| (base, true));
        let (base, cache) = match (base.strip_suffix(NOCACHE), base.strip_suffix(WRITE_BEHIND)) {
            (Some(base), _) => (base, Cache::None),
            (_, Some(base)) => (base, Cache::Behind),
            _ => (base, Cache::All),
        };
        let (base, grown) = match base.rsplit_once("-n") {
            Some((base, number)) => (base, replicas(number).ok()?),
            None => (base, REPLICAS),
        };
        let (replicas, mode) = match base {
            "strict" => (grown, MountMode::Strict),
            "relatime" => (grown, MountMode::Relatime),
            "ro-lookup" => (grown, MountMode::RoLookup),
            _ if grown != REPLICAS || trouble.is_some() => return None,
            BFS_NR | "nr-strict" => (1, MountMode::Strict),
            "nr-relatime" => (1, MountMode::Relatime),
            "nr-ro-lookup" => (1, MountMode::RoLookup),
            _ => return None,
        };
        let cache = match (mode, cache) {
            (MountMode::Strict, Cache::Behind) => return None,
            (MountMode::Strict, _) => Cache::None,
            _ => cache,
        };
        Some(Self {
            kind: Kind { replicas, durability, trouble },
            mode,
            cache,
            actimeo,
            async_write,
        })
    }

    /// Returns the number of replicas.
    pub(crate) fn replicas(self) -> u32 {
        self.kind.replicas
    }

    /// Returns the column of one server with the same cache and durability. Without a cache that is
    /// BFS-nr, as in the paper.
    pub(crate) fn unreplicated(self) -> Self {
        let mode = if self.cache == Cache::None { MountMode::Strict } else { self.mode };
        Self { kind: Kind { replicas: 1, trouble: None, ..self.kind }, mode, ..self }
    }

    /// Returns its cache and durability, by the words of the mount options and of the cluster file.
    pub(crate) fn setting(self) -> Setting {
        let cache = match (self.cache, self.actimeo, self.async_write) {
            (Cache::None, false, false) => "none",
            (Cache::None, true, false) => "none,actimeo",
            (Cache::None, false, true) => "none,async_write",
            (Cache::None, true, true) => "none,actimeo,async_write",
            (Cache::All, false, false) => "all",
            (Cache::All, true, false) => "all,actimeo",
            (Cache::All, false, true) => "all,async_write",
            (Cache::All, true, true) => "all,actimeo,async_write",
            (Cache::Behind, false, false) => "all,write_behind",
            (Cache::Behind, true, false) => "all,write_behind,actimeo",
            (Cache::Behind, false, true) => "all,write_behind,async_write",
            (Cache::Behind, true, true) => "all,write_behind,actimeo,async_write",
        };
        Setting { cache, durability: self.kind.durability.name() }
    }

    /// Returns the suffix of a cache that is not the mode's default, and the later suffixes.
    fn cache_suffixes(self) -> String {
        let own = match self.cache {
            Cache::None if self.mode != MountMode::Strict => NOCACHE,
            Cache::None | Cache::All => "",
            Cache::Behind => WRITE_BEHIND,
        };
        let later = [(self.actimeo, ACTIMEO), (self.async_write, ASYNC_WRITE)];
        later.iter().filter(|(is_set, _)| *is_set).fold(own.to_owned(), |all, (_, it)| all + it)
    }

    /// Returns this column with each of these numbers of replicas, unless its name says a number.
    pub(crate) fn grown(self, replicas: &[u32]) -> Vec<Self> {
        match self.kind.replicas {
            REPLICAS => replicas
                .iter()
                .map(|&replicas| Self { kind: Kind { replicas, ..self.kind }, ..self })
                .collect(),
            _ => vec![self],
        }
    }

    /// Returns the name in tables and JSON.
    pub(crate) fn name(self) -> String {
        let base = match (self.kind.replicas, self.mode) {
            (1, MountMode::Strict) => BFS_NR.to_owned(),
            (1, mode) => format!("{BFS_NR}-{}", mode.name()),
            (REPLICAS, mode) => mode.name().to_owned(),
            (replicas, mode) => format!("{}-n{replicas}", mode.name()),
        };
        let base = base + &self.cache_suffixes();
        let name = match self.kind.durability {
            Durability::Sync => base,
            Durability::Replicated => base + REPLICATED,
        };
        name + &self.trouble_after("+")
    }

    fn trouble_after(self, text: &str) -> String {
        self.kind.trouble.map(|trouble| [text, trouble.name()].concat()).unwrap_or_default()
    }

    /// Describes the column for the report.
    pub(crate) fn describe(self) -> String {
        let replicas = match self.kind.replicas {
            1 => "1 replica (BFS-nr)".to_owned(),
            replicas => format!("{replicas} replicas"),
        };
        let (mode, durability) = (self.mode.name(), self.kind.durability.name());
        let cache = self.setting().cache;
        format!("bftfs: {replicas}, {mode}, durability {durability}, cache={cache}")
            + &self.trouble_after(", one backup: ")
    }

    /// Returns what may be lost and what may be stale.
    pub(crate) fn guarantees(self) -> Guarantees {
        let replicas = self.kind.replicas;
        // All but the f replicas that may be faulty.
        let quorum = replicas - replicas.saturating_sub(1) / 3;
        let location = match self.kind.durability {
            Durability::Sync => "on the disks",
            Durability::Replicated => "in the memory",
        };
        let synced = format!("{location} of {quorum} of {replicas} replicas");
        let unsent = match (self.cache, self.async_write) {
            (Cache::None, false) => None,
            (Cache::None, true) => Some("writes to new open files"),
            (Cache::All, false) => Some("writes to delegated open files"),
            (Cache::All, true) => Some("writes to delegated or new open files"),
            (Cache::Behind, false) => Some("changes in delegated directories"),
            (Cache::Behind, true) => Some("changes in delegated directories and new files"),
        };
        let in_memory = |unsent| format!("{unsent} in the mount's memory, others {synced}");
        let returned = unsent.map_or_else(|| synced.clone(), in_memory);
        let stale = match self.actimeo {
            false => "only mappings and sendfile".to_owned(),
            true => format!("names, attributes and contents: {ACTIMEO_OPTION}"),
        };
        Guarantees::new(&returned, &synced, &stale)
    }
}

/// Parses a number of replicas of the form 3f + 1.
pub(crate) fn replicas(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(replicas @ REPLICAS..) if replicas % 3 == 1 && replicas as usize <= REPLICAS_MAX => {
            Ok(replicas)
        }
        _ => Err(format!("expected 4, 7, 10 and so on up to {REPLICAS_MAX}")),
    }
}

impl Kind {
    /// Starts such a cluster below `parent`, on `testbed` or else on the loopback interface.
    fn start(self, testbed: Option<&Testbed>, parent: &Path) -> Result<Deployment> {
        let suffixes = ["", ACTIMEO, ASYNC_WRITE, &[ACTIMEO, ASYNC_WRITE].concat()];
        let clients = CLIENTS.iter().flat_map(|name| suffixes.map(|it| [name, it].concat()));
        let (Self { replicas, durability, trouble }, last) = (self, self.replicas - 1);
        let deployment = Deployment::start_on(testbed, parent, |mut options| {
            if let Some(Trouble::Plays(role)) = trouble {
                options.byzantine.insert(last, Lie { role: role.to_string(), on_signal: false });
            }
            UpOptions { replicas, durability, clients: clients.collect(), ..options }
        })?;
        if trouble == Some(Trouble::Down) {
            deployment.cluster.kill(last)?;
        }
        Ok(deployment)
    }
}

/// The clusters of columns, one of each kind.
#[derive(Debug, Default)]
pub(crate) struct Clusters(Vec<(Kind, Deployment)>);

impl Clusters {
    /// Mounts the column. Starts a cluster of its kind below `parent` if none is running.
    ///
    /// # Errors
    /// If the cluster cannot be started or mounted.
    pub(crate) fn mount(
        &mut self,
        column: ClusterColumn,
        testbed: Option<&Testbed>,
        parent: &Path,
    ) -> Result<ClusterMount> {
        let deployment = match self.0.iter().find(|(kind, _)| *kind == column.kind) {
            Some((_, running)) => running.share(),
            None => self.0.push_mut((column.kind, column.kind.start(testbed, parent)?)).1.share(),
        };
        let mut mount = ClusterMount { deployment, column };
        mount.remount().map(|()| mount)
    }
}

/// A mounted column.
#[derive(Debug)]
pub(crate) struct ClusterMount {
    pub deployment: Deployment,
    column: ClusterColumn,
}

impl Backing for ClusterMount {
    fn pids(&self) -> Vec<u32> {
        self.deployment.pids()
    }

    fn counters(&self) -> Result<Option<Counters>> {
        let mount = self.deployment.mounts().first().context("it is not mounted")?.counters()?;
        let messages = mount.messages_sent + self.deployment.cluster.messages_sent();
        let counts = mount.operations().zip(mount.ordered());
        let (operations, ordered) = counts.context("the mount counts no operations")?;
        Ok(Some(Counters { messages, operations, ordered }))
    }

    fn remount(&mut self) -> Result<()> {
        let ClusterColumn { mode, cache, actimeo, async_write, .. } = self.column;
        let options = [
            (cache == Cache::None, "cache=none"),
            (cache == Cache::Behind, "write_behind"),
            (actimeo, ACTIMEO_OPTION),
            (async_write, "async_write"),
        ];
        let options = options.into_iter().filter(|(is_set, _)| *is_set);
        let arguments = &Vec::from_iter(options.flat_map(|(_, option)| ["-o", option]));
        let client = [mode.name(), &self.column.cache_suffixes()].concat();
        self.deployment.remount(Mount { mode, arguments, ..Mount::by(&client) }).map(drop)
    }

    fn make_durable(&self, dir: &Path) -> Result<bool> {
        // An fsync waits for everything that the mount has acknowledged, in any file.
        File::open(dir)?.sync_all()?;
        Ok(true)
    }

    fn deployment(&self) -> Option<&Deployment> {
        Some(&self.deployment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_columns_are_one_to_one() {
        let bases = ["strict", "relatime", "ro-lookup", "nr", "nr-relatime", "nr-ro-lookup"];
        let names = bases.into_iter().flat_map(|b| [b.to_owned(), format!("{b}{REPLICATED}")]);
        let more = [
            "strict+down",
            "relatime-n7-replicated+slow",
            "ro-lookup-nocache",
            "nr-relatime-nocache",
            "nr-actimeo",
            "relatime-async-write",
            "relatime-write-behind",
            "nr-ro-lookup-write-behind-actimeo-replicated",
            "strict-actimeo-async-write-replicated",
            "ro-lookup-n7-nocache-actimeo-replicated",
            "ro-lookup-n7-nocache-replicated+down",
        ];
        for name in names.chain(more.map(String::from)) {
            let column = ClusterColumn::parse(&name).expect("a column");
            assert_eq!(column.name(), name);
        }
        assert_eq!(ClusterColumn::parse("nr-strict").expect("a column").name(), "nr");
        assert_eq!(ClusterColumn::parse("strict-nocache"), ClusterColumn::parse("strict"));
        let grown = ClusterColumn::parse("strict-n7-replicated").expect("a column");
        assert_eq!(grown.name(), "strict-n7-replicated");
        for wrong in
            ["strictly", "strict-n8", "strict-n22", "strict-n", "nr-n7", "nr+down", "strict+"]
        {
            assert_eq!(ClusterColumn::parse(wrong), None, "{wrong}");
        }
        assert_eq!(ClusterColumn::parse("-replicated"), None);
        assert_eq!(ClusterColumn::parse("strict-write-behind"), None);
    }

    #[test]
    fn columns_grow_with_the_replicas_but_bfs_nr_does_not() {
        let names = |name| {
            let column = ClusterColumn::parse(name).expect("a column");
            column.grown(&[4, 7]).into_iter().map(ClusterColumn::name).collect::<Vec<_>>()
        };
        assert_eq!(names("strict-replicated"), ["strict-replicated", "strict-n7-replicated"]);
        assert_eq!(names("nr"), ["nr"]);
        assert_eq!(names("strict-n10"), ["strict-n10"]);
        let column = ClusterColumn::parse("strict").expect("a column").grown(&[7])[0];
        assert_eq!(column.guarantees().returned, "on the disks of 5 of 7 replicas");
    }

    #[test]
    fn a_column_describes_its_cluster() {
        let column = ClusterColumn::parse("nr-ro-lookup-replicated").expect("a column");
        let wanted = "bftfs: 1 replica (BFS-nr), ro-lookup, durability replicated, cache=all";
        assert_eq!(column.describe(), wanted);
    }
}
