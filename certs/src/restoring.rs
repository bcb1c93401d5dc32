//! The mark of a directory that is being prepared for a restore (decision 0054).
//!
//! From then until the restored cluster runs, `restoring.toml` is a copy of the cluster file that
//! was replaced. So the operator chooses whose signatures count, and never a backup.

use std::path::Path;

use bftfs_config::cluster_file::ClusterFile;

use crate::files::{self, PUBLIC, Planned};
use crate::{CertsError, cluster_path, former_cluster_path};

/// The name of that copy, beside the cluster file.
pub const FILE: &str = "restoring.toml";

/// Where the steps back to the former cluster are.
pub const GIVE_UP: &str = "see \"Give up a restore\" in docs/restore.md";

/// Which keys a restore replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewKeys {
    /// All keys stay.
    None,
    /// Those of one owner's administrators.
    Administrators,
    /// All that the cluster file lists, and any CA.
    All,
}

impl NewKeys {
    /// The first line of [`FILE`].
    fn heading(self) -> &'static str {
        match self {
            Self::None => "# Replaced for a restore\n",
            Self::Administrators => "# Replaced for a restore with new administrators\n",
            Self::All => "# Replaced for a restore with new keys\n",
        }
    }
}

/// A restore whose cluster has not run yet.
#[derive(Debug)]
pub struct Restoring {
    /// The cluster file that proves the backups.
    pub former: ClusterFile,
    /// Which keys are new.
    pub keys: NewKeys,
    /// Whether the cluster file has its new id.
    pub is_prepared: bool,
}

impl Restoring {
    /// Reads what is beside this cluster file.
    ///
    /// # Errors
    /// If [`FILE`] is there, and cannot be used.
    pub fn load(cluster: &Path) -> Result<Option<Self>, CertsError> {
        let path = cluster.with_file_name(FILE);
        let Some(text) = path.exists().then(|| files::read(&path)).transpose()? else {
            return Ok(None);
        };
        let former = ClusterFile::parse(&text, &path)?;
        let mut kinds = [NewKeys::Administrators, NewKeys::All].into_iter();
        let keys = kinds.find(|it| text.starts_with(it.heading())).unwrap_or(NewKeys::None);
        let is_prepared = ClusterFile::load(cluster).is_ok_and(|it| it.id != former.id);
        Ok(Some(Self { former, keys, is_prepared }))
    }

    /// Advice for whoever has prepared this restore with the former keys, perhaps by mistake.
    #[must_use]
    pub fn way_back(&self) -> Option<String> {
        let (mark, dir) = (&self.former.path, self.former.path.with_file_name(""));
        let (kept, cluster) = (former_cluster_path(&dir, &self.former.id), cluster_path(&dir));
        let is_former = |name: &&String| name.starts_with("cluster-");
        let names = files::names(&dir.join(".")).unwrap_or_default();
        // An owner's directory has more copies of the cluster file. Of several former ids, the
        // latest may be that of a failed restore.
        let steps = if self.former.is_joint() && names.iter().filter(is_former).count() == 1 {
            let (kept, cluster, mark) = (kept.display(), cluster.display(), mark.display());
            format!("rename {kept} to {cluster}, and remove {mark}: ")
        } else {
            String::new()
        };
        (self.is_prepared && self.keys == NewKeys::None && kept.exists())
            .then(|| format!("A restore has begun here. If that was a mistake, {steps}{GIVE_UP}"))
    }
}

/// The two copies of a cluster file that is about to be replaced.
pub(crate) fn copies(dir: &Path, file: &ClusterFile, text: &str, keys: NewKeys) -> [Planned; 2] {
    let marked = (dir.join(FILE), format!("{}{text}", keys.heading()), PUBLIC);
    [(former_cluster_path(dir, &file.id), text.into(), PUBLIC), marked]
}
