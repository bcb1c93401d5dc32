//! `bftfs-certs prepare-restore`.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use bftfs_certs::restoring::{self, GIVE_UP, NewKeys, Restoring};
use bftfs_certs::{cluster_path, joint, lost_keys, renew_id};
use bftfs_config::ClusterFile;
use bftfs_config::hosts::{Host, Place};
use clap::Args;

use crate::joint_commands::{COMPARE, Machine};

#[derive(Args)]
pub(crate) struct PrepareRestore {
    /// After --new-keys in a joint cluster: the new member files of all founders
    #[arg(value_name = "FILE", conflicts_with_all = ["new_keys", "new_administrators"])]
    members: Vec<PathBuf>,
    /// For lost keys: make new ones for the replicas and for the clients in the cluster file, and
    /// any CA. In a joint cluster, all organisations do so
    #[arg(long)]
    new_keys: bool,
    /// For one owner: make new keys only for the administrators in the cluster file
    #[arg(long, conflicts_with = "new_keys")]
    new_administrators: bool,
    /// Your own copy of the cluster file, if the directory has lost it. It must not come from
    /// whoever keeps the backups
    #[arg(long, value_name = "FILE", requires = "new_keys")]
    cluster: Option<PathBuf>,
    /// In a joint cluster: the founder whose place this organisation has
    #[arg(long, value_name = "NAME", requires_all = ["new_keys", "address"])]
    founder: Option<String>,
    /// As for `member`
    #[arg(long, requires = "founder")]
    address: Option<Place>,
    /// As for `member`
    #[arg(long, value_name = "NAME", requires = "founder")]
    host: Option<Host>,
    /// As for `member`
    #[arg(long, value_name = "FILE", requires = "founder")]
    administrator: Option<PathBuf>,
    #[command(flatten)]
    machine: Machine,
}

const LOST: &str = "Without the keys, give --new-keys, and --cluster with your own copy of that \
                    file. In a joint cluster, also give --founder NAME --address ADDRESS";
const AS_FOUNDER: &str = "--new-keys --founder NAME --address ADDRESS";
const OWNER_PREPARES: &str = "\
is not the owner's directory.
If the restored cluster runs, get its cluster.toml. A replica then moves its data away, and runs
`bftfs-node recover`. If the owner has only prepared a restore, also get restoring.toml, and run
`bftfs-node restore`. To begin a restore, the owner gives --dir its own directory, or a new one
with copies of cluster.toml and ca.crt";

impl PrepareRestore {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let Machine { dir, days } = &self.machine;
        let path = cluster_path(dir);
        let begun = Restoring::load(&path)?;
        let given = self.cluster.as_deref().map(ClusterFile::load).transpose()?;
        if let (Some(given), Some(Restoring { former, .. })) = (&given, &begun) {
            let (copy, given_path) = (former.path.display(), given.path.display());
            ensure!(
                given.to_toml() == former.to_toml(),
                "a restore has begun with another file than {given_path}. To go on, leave out \
                 --cluster. To begin again, remove {copy}"
            );
        }
        if let Some(Restoring { former, .. }) = begun.as_ref().filter(|_| self.members.is_empty()) {
            println!("This goes on with a restore that has begun. Only if all organisations mean");
            println!("to begin another one, remove {} first.", former.path.display());
        }
        let (kind, is_prepared) =
            begun.as_ref().map_or((NewKeys::None, false), |it| (it.keys, it.is_prepared));
        let former = begun.map(|it| it.former).or(given);
        let former = former.map_or_else(|| ClusterFile::load(&path), Ok);
        let former = former.map_err(|why| anyhow::anyhow!("{why}. {LOST}"))?;
        let keys = match (self.new_keys, self.new_administrators) {
            (true, _) => NewKeys::All,
            (_, true) if kind != NewKeys::All => NewKeys::Administrators,
            _ => kind,
        };
        if let (Some(name), Some(mut place), true) =
            (&self.founder, self.address, former.is_joint())
        {
            place.host = self.host.or(place.host);
            let founder = (&name[..], &place, self.administrator.as_deref());
            let made = lost_keys::make_member(dir, &former, founder, *days)?;
            print_exchange(dir, &made);
            return Ok(());
        }
        let lacks_founder = former.is_joint() && (self.new_keys || self.new_administrators);
        ensure!(!lacks_founder, "for new keys, {}", how_to_get_keys(&former));
        ensure!(self.founder.is_none(), "a cluster of one owner has no --founder: leave that out");
        let is_founding = former.is_joint() && keys == NewKeys::All;
        if !self.members.is_empty() {
            ensure!(
                is_founding,
                "nothing was changed: no restore waits for member files here. If the restored \
                 cluster runs, and all have the same fingerprint, all is done. To begin another \
                 restore, a joint cluster gives {AS_FOUNDER}"
            );
            lost_keys::found(dir, &former, &self.members, *days)?;
        } else if is_prepared && keys == kind {
            println!("This restore was prepared before, so nothing has changed.");
        } else if !former.is_joint() && keys != NewKeys::All && is_of_a_member(dir) {
            bail!("nothing was changed: {} {OWNER_PREPARES}", dir.display());
        } else if keys != NewKeys::None {
            ensure!(!is_founding, "this machine has new keys: name the new member files of all");
            lost_keys::rekey(dir, &former, keys, *days)?;
        } else if former.is_joint() {
            joint::renew_id(dir)?;
        } else {
            renew_id(dir)?;
        }
        print_steps(dir, keys, "")?;
        if keys == NewKeys::None {
            print_if_keys_are_lost(dir, &former);
        } else if !is_founding {
            print_where_former_keys_are(dir);
        }
        if !is_prepared && let Some(advice) = Restoring::load(&path)?.and_then(|it| it.way_back()) {
            println!("{advice}");
        }
        Ok(())
    }
}

/// Whether this is a replica's or a client's directory. One owner's ids are random, so one that was
/// made there would begin another restore.
fn is_of_a_member(dir: &Path) -> bool {
    ["replica.crt", "client.crt"].iter().any(|it| dir.join(it).exists())
        && !dir.join("ca.key").exists()
}

fn print_exchange(dir: &Path, made: &Path) {
    println!("Hand {} to the other organisations. It is public", made.display());
    println!("Each of them runs this command too, even one that still has its keys");
    println!("With the new files of all, each runs: bftfs-certs prepare-restore FILE...");
    print_where_former_keys_are(dir);
}

fn print_where_former_keys_are(dir: &Path) {
    println!("Any keys that were replaced are in {}/former-keys-N", dir.display());
    println!("If this was a mistake, {GIVE_UP}");
}

fn print_if_keys_are_lost(dir: &Path, former: &ClusterFile) {
    if !former.is_joint() {
        let or = "or only with --new-administrators";
        return println!("If keys are lost, first repeat this command with --new-keys, {or}");
    }
    if !dir.join("replica.key").exists() {
        println!("WARNING: {} has no replica.key, and `restore` needs it.", dir.display());
    }
    println!("If any keys are lost, repeat this command first: {}", how_to_get_keys(former));
}

fn how_to_get_keys(joint: &ClusterFile) -> String {
    let founders = Vec::from_iter(joint.clients.values().filter(|it| it.admin).map(|it| &it.name));
    let addresses = Vec::from_iter(joint.replicas.iter().map(|it| it.address));
    format!(
        "each organisation gives {AS_FOUNDER}, even one that still has its keys. The founders \
         were {founders:?}, and the replicas were at {addresses:?}"
    )
}

/// Says what follows a new id. `option` is for `bftfs-node restore`.
pub(crate) fn print_steps(dir: &Path, keys: NewKeys, option: &str) -> anyhow::Result<()> {
    let file = ClusterFile::load(&cluster_path(dir))?;
    let (own, copy) = (dir.display(), dir.join(restoring::FILE).display().to_string());
    println!("cluster {:?} has the new id {}", file.name, file.id);
    if file.is_joint() {
        println!("fingerprint {}\n{COMPARE}.", joint::fingerprint(&file));
    } else if keys == NewKeys::All {
        println!("Copy {own}/replica-N/* and {copy} to /etc/bftfs of each replica N.");
        println!("Keep the keys that are there: cp --backup=numbered does so.");
        println!("Each user needs a new {own}/client-NAME as its /etc/bftfs.");
    } else {
        println!("Copy {own}/cluster.toml and {copy} to /etc/bftfs of each replica.");
    }
    println!("Unmount everywhere. Then stop each replica, and restore the same backup there:");
    println!("  bftfs-node restore --from BACKUPS{option}");
    println!("BACKUPS is their directory or, if encrypted or in a bucket, their file of settings");
    Ok(())
}
