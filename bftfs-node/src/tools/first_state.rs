//! The first state of a cluster that begins with a backup or an archive (decision 0071).

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_certs::joint;
use bftfs_config::ClusterFile;
use bftfs_fs::succession::{Refoundation, is_archive};
use bftfs_fs::{Readmission, RegisteredClient, Rule, approvals, registry};
use bftfs_node_server::bucket::ColdSettings;
use bftfs_node_server::level::known_level;
use bftfs_node_server::site::site;
use bftfs_node_server::startup::{Member, Paths, service};
use bftfs_proto::level::Feature;
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Loaded;
use bftfs_proto::types::{Seq, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::{Block, Source};
use bftfs_store::data::{self, Fill};
use bftfs_store::{DataError, LoadedCheckpoint, Store};
use serde::Serialize;
use tracing::warn;

use super::owner::as_owner;
use super::{checked, migrate, used_ids};

/// What to do about a cluster file that cannot begin a restore.
pub(super) const FOUND_AGAIN: &str = "Move the directory of the cluster file away, and found the \
                                      cluster again with `bftfs-certs found --like` or `init \
                                      --like` (docs/restore.md)";

/// A file system that a new cluster is to begin with.
pub(super) struct Inheritance<'a> {
    /// See [`Refoundation::origin`].
    pub(super) origin: Digest,
    pub(super) time: Wall,
    /// The root of its tree.
    pub(super) root: Digest,
    /// The file of the cluster that had it, if that is known.
    pub(super) former: Option<&'a ClusterFile>,
    /// Whether the new cluster's keys were compared with a former cluster file.
    pub(super) is_refounded: bool,
    /// The settings of a bucket, to which packs go meanwhile.
    pub(super) cold: Option<&'a Path>,
}

/// What a replica begins with. All replicas must have the same.
#[derive(Debug, Serialize)]
pub(super) struct FirstState {
    /// Its digest.
    state: String,
    /// How many administrators have to ask for a change.
    approvals: u32,
    clients: Vec<FirstClient>,
    /// That of the new cluster file, if the cluster is a joint one.
    fingerprint: Option<String>,
}

#[derive(Debug, Serialize)]
struct FirstClient {
    id: u32,
    name: String,
    /// Only administrators have one.
    rule: Option<Rule>,
    /// Whether `admin readmit` lists it.
    waits: bool,
}

/// Refuses the directory of a restore that release 0.5.0 has begun: a replica that it has restored
/// admits all clients, and would differ from this one.
pub(crate) fn refuse_mark(cluster: &Path) -> Result<()> {
    let mark = cluster.with_file_name("restoring.toml");
    ensure!(
        !mark.exists(),
        "nothing was changed: {} is of a restore that release 0.5.0 has begun. If that cluster \
         runs, use `bftfs-node recover`. Otherwise all replicas begin again. {FOUND_AGAIN}. Give \
         --like that file",
        mark.display()
    );
    Ok(())
}

impl Inheritance<'_> {
    /// Checks that this replica may begin so. Returns the result of an earlier command that has
    /// done it all, but may have been killed before it said so.
    pub(super) fn prepare(&self, paths: &Paths, member: &Member) -> Result<Option<FirstState>> {
        let (file, data) = (&member.file, paths.data.display());
        self.cold.map(ColdSettings::load).transpose()?;
        ensure!(
            Feature::ClosedRestores.holds_at(file.level()),
            "{} was made by an earlier release. {FOUND_AGAIN}",
            file.path.display()
        );
        let administrators = file.clients.values().filter(|it| it.admin).map(|it| it.key);
        let mut keys = administrators.chain([member.identity.signer().public()]);
        ensure!(
            !keys.any(|key| self.former.is_some_and(|former| former.knows(&key))),
            "{} has keys of the former cluster, which may have been revoked. {FOUND_AGAIN}",
            file.path.display()
        );
        if !paths.data.join("identity").exists() {
            return used_ids::check(&paths.data, &member.owner).map(|()| None);
        }
        let opened = match data::open_read_only(&site(&paths.data), &member.owner) {
            Err(DataError::Foreign { .. } | DataError::Format { .. }) => bail!(
                "nothing was changed: {data} has former data. Move it away: mkdir {data}/.old && \
                 mv {data}/* {data}/.old && chown --reference={data} {data}/.old"
            ),
            opened => opened?,
        };
        let (store, checkpoint) = opened.store()?;
        let root = checkpoint.and_then(|it| codec::decode::<StateRoot>(&it.meta).ok());
        let Some(root) = root.filter(|it| (it.seq, it.members) == (Seq(0), self.origin)) else {
            bail!(
                "nothing was changed: {data} has data of the new cluster already, but not just \
                 this backup or archive. If the cluster runs, all is done. To begin with another \
                 one, all replicas need another id. {FOUND_AGAIN}"
            )
        };
        used_ids::note(&paths.data, &member.owner);
        let source: Arc<dyn Source> = Arc::new(store.blocks());
        let loaded = Loaded::open(root, &source).context("its state cannot be read")?;
        Ok(Some(FirstState::of(&loaded, file)))
    }

    /// Creates the data directory from the blocks of the file system. After an error there is none.
    /// Also returns the root of the file system before its clients were changed.
    pub(super) fn create(
        &self,
        paths: &Paths,
        member: &Member,
        blocks: &mut dyn Iterator<Item = io::Result<Block>>,
    ) -> Result<(FirstState, Digest)> {
        // The new cluster has no sessions. For `members`, see `HostedService::adopt`.
        let (sessions, time, members) = (Tree::new().seal(), self.time, self.origin);
        let root =
            StateRoot { seq: Seq(0), time, sessions: sessions.root, service: self.root, members };
        let (meta, roots) = (codec::encode(&root), vec![root.sessions, root.service]);
        let (checkpoint, mut made) = (LoadedCheckpoint { seq: 0, meta, roots }, None);
        let write = &mut |store: &mut Store| {
            let first = sessions.added.iter().cloned().map(Ok);
            store.import(checkpoint.clone(), first.chain(&mut *blocks))?;
            let changed = self.change(store, root, &member.file);
            made = Some(changed.map_err(|why| io::Error::other(format!("{why:#}")))?);
            Ok(())
        };
        let (site, options) = (site(&paths.data), member.options_for(&paths.data));
        let fill = Some(Fill { write, cold: self.cold });
        as_owner(&paths.data, || data::format_with(&site, &member.owner, &options, &[], fill))?;
        used_ids::note(&paths.data, &member.owner);
        Ok(made.expect("the store was filled"))
    }

    fn change(
        &self,
        store: &mut Store,
        root: StateRoot,
        file: &ClusterFile,
    ) -> Result<(FirstState, Digest)> {
        const BROKEN: &str = "its file system breaks a rule";
        let source: Arc<dyn Source> = Arc::new(store.blocks());
        let mut loaded = Loaded::open(root, &source).context(BROKEN)?;
        migrate::convert_imported(store, &mut loaded)?;
        known_level(&loaded.service)?;
        if let Some(broken) = checked::check(&loaded.service)?.first() {
            bail!("{BROKEN}: {broken}");
        }
        let (inherited, mut loaded) = (loaded.root.service, loaded.with_resident(&service(file))?);
        self.check_administrators(&loaded.service, file)?;
        let names = |file: &ClusterFile, is_admin: bool| {
            let clients = file.clients.iter().filter(|(_, it)| it.admin == is_admin);
            clients.map(|(id, it)| (*id, it.name.clone())).collect()
        };
        let succession = Refoundation {
            origin: self.origin,
            time: self.time,
            level: file.level(),
            replicas: file.count(),
            is_joint: file.is_joint(),
            administrators: file.administrators(),
            listed: names(file, false),
            former_names: self.former.map(|it| names(it, true)).unwrap_or_default(),
        };
        let before = approvals::needed(&loaded.service);
        if let Err(needed) = succession.apply(&mut loaded.service) {
            bail!(
                "its changes need {needed} administrators, and {} has fewer. {FOUND_AGAIN}. Name \
                 further ones with --admin",
                file.path.display()
            );
        }
        if approvals::needed(&loaded.service) < before {
            warn!("changes needed {before} approvals, and now need those of all founders");
        }
        migrate::store_changed(store, &mut loaded)?;
        Ok((FirstState::of(&loaded, file), inherited))
    }

    /// Even a revoked record takes precedence over the cluster file.
    fn check_administrators(&self, tree: &Tree, file: &ClusterFile) -> Result<()> {
        let path = file.path.display();
        ensure!(!file.administrators().is_empty(), "{path} has no client with `admin = true`");
        for (id, new) in file.clients.iter().filter(|(_, it)| it.admin) {
            let name = &new.name;
            if let Some((_, it)) = registry::clients(tree).find(|(_, it)| it.key == Some(new.key)) {
                bail!("{path} gives {name:?} the key that {:?} had. {FOUND_AGAIN}", it.name);
            }
            let is_expelled = |it: RegisteredClient| it.rule.is_none() && it.key.is_none();
            ensure!(
                self.is_refounded || !registry::client(tree, *id).is_some_and(is_expelled),
                "{path} gives {name:?} the id of a revoked client, and may have its key too. \
                 {FOUND_AGAIN}. If no copy of the former cluster file is left, give --like this one"
            );
            let is_another = |it: &RegisteredClient| it.key.is_some() && it.name != *name;
            if let Some(other) = registry::client(tree, *id).filter(is_another) {
                let taken =
                    format!("{path} gives {name:?} the id {id}, which {:?} had", other.name);
                // The keeper of an archive chooses its ids, and must have no veto.
                ensure!(is_archive(&self.origin), "{taken}. {FOUND_AGAIN}");
                warn!("{taken}: that client is forgotten, and what it wrote is shown as {name}'s");
            }
        }
        Ok(())
    }
}

impl FirstState {
    fn of(Loaded { root, service: tree, .. }: &Loaded, file: &ClusterFile) -> Self {
        let clients = registry::clients(tree).map(|(id, RegisteredClient { name, rule, .. })| {
            let listed = file.clients.get(&id).filter(|_| name.is_empty());
            let closed = registry::closed(tree, id);
            let waits = closed.is_some_and(|it| it.readmission != Readmission::Revoked);
            FirstClient { id: id.0, name: listed.map_or(name, |it| it.name.clone()), rule, waits }
        });
        Self {
            state: Digest::of(&codec::encode(root)).to_string(),
            approvals: approvals::needed(tree),
            clients: clients.collect(),
            fingerprint: file.is_joint().then(|| joint::fingerprint(file)),
        }
    }
}

impl fmt::Display for FirstState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let administrators = self.clients.iter().filter(|it| it.rule.is_some());
        let administrators = Vec::from_iter(administrators.map(|it| it.name.as_str())).join(", ");
        let option = self.fingerprint.as_ref().map_or("", |_| " --fingerprint DIGITS");
        writeln!(f, "state      {}", self.state)?;
        writeln!(f, "approvals  {}, of {administrators}", self.approvals)?;
        writeln!(f, "closed     {} users", self.clients.iter().filter(|it| it.waits).count())?;
        writeln!(
            f,
            "Next:
  1. Check that all replicas print the same state. Then start each: systemctl start bftfs-node
  2. Repeat the holds and erasures that came later: see the `admin log` that you saved before
  3. Let the users in, but none whom you have revoked since: bftfs-node admin readmit --help
  4. Send them the new cluster file. They run: bftfs-certs follow FILE{option}
  5. Make further backups in a new place"
        )
    }
}
