//! The cluster file that an administrator hands to the user of a client.

use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bftfs_config::cluster_file::{ClientMember, client_entry};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;

use crate::tools::admin::connection::Session;

/// What the user of a client needs. A file is written before the client is changed, so that a
/// command which cannot write it changes nothing. It stays while the change waits for approvals.
pub(super) struct Handout {
    what: What,
    is_joint: bool,
}

enum What {
    /// The cluster file as it is.
    Same,
    /// The cluster file with this entry, and where that belongs.
    Entry(String, &'static str),
    /// This new file.
    File(PathBuf),
}

/// Writes the cluster file of a client to `out`, or else determines its entry.
pub(super) fn hand_out(
    session: &Session,
    id: ClientId,
    name: &str,
    key: PublicKey,
    out: Option<&Path>,
) -> anyhow::Result<Handout> {
    let listed = session.file.clients.get(&id);
    let same = listed.filter(|listed| listed.key == key);
    let admin = same.is_some_and(|listed| listed.admin);
    let member = ClientMember { name: name.into(), key, admin };
    let what = match out {
        Some(out) => {
            write_cluster_file(session, id, member, out).map(|()| What::File(out.into()))?
        }
        None if same.is_some() => What::Same,
        None if listed.is_some() => {
            What::Entry(client_entry(id, &member), "in place of its present entry")
        }
        None => What::Entry(client_entry(id, &member), "at its end"),
    };
    Ok(Handout { what, is_joint: session.file.is_joint() })
}

fn write_cluster_file(
    session: &Session,
    id: ClientId,
    member: ClientMember,
    out: &Path,
) -> anyhow::Result<()> {
    let mut file = session.file.clone();
    file.follow(&session.client.members());
    ensure!(
        file.replaces.is_empty() && !file.joins,
        "{} has the key of a replica that waits for its place, so it is of no use to others \
         yet. Nothing was changed",
        file.path.display()
    );
    file.clients.insert(id, member);
    let failed = || format!("cannot create {}. Nothing was changed", out.display());
    let text = file.to_toml_with(&file.hosts());
    let written = File::create_new(out).with_context(failed)?.write_all(text.as_bytes());
    written.inspect_err(|_| remove(out)).with_context(failed)
}

impl Handout {
    /// Removes the file, because the client was not changed.
    pub(super) fn withdraw(&self) {
        if let What::File(path) = &self.what {
            remove(path);
        }
    }
}

fn remove(path: &Path) {
    // The error that led here matters more.
    let _ = fs::remove_file(path);
}

impl fmt::Display for Handout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("its user needs ")?;
        if !self.is_joint {
            f.write_str("ca.crt, the certificate and its key, and ")?;
        }
        match &self.what {
            What::Same => f.write_str("the cluster file")?,
            What::File(path) => write!(f, "{}", path.display())?,
            What::Entry(entry, place) => write!(f, "the cluster file with this {place}:\n{entry}")?,
        }
        if self.is_joint {
            f.write_str(
                "\nOn the user's machine, `bftfs-certs show` must print the same fingerprint as on \
                 others",
            )?;
        }
        Ok(())
    }
}
