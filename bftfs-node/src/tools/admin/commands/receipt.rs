//! `bftfs-node admin receipt`: states and signs what a path was in a snapshot (decision 0049).

mod format;
mod reading;

use std::env::temp_dir;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use bftfs_fs::Attributes;
use bftfs_fs::history::{History, RETENTION_XATTR};
use bftfs_net::input::parse_bytes;
use clap::Args;
use rustix::fs::{AtFlags, CWD, OFlags, getxattr, linkat, open};
use serde_json::json;

use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::past::{Names, Past, absent, refuse_link};
use crate::tools::text::{plain, shown};
use format::{Lists, NAMESPACE, STATEMENT};

/// What a schedule appends to its name.
const SCHEDULED_SUFFIX: &str = "-2027-01-31T1200Z";
const SIGNER_BYTES_MAX: usize = 64;

#[derive(Args)]
pub(super) struct Receipt {
    /// The snapshot; with --latest, a schedule
    snapshot: String,
    /// A file or directory, without the mount point. No symbolic link is followed
    #[arg(value_parser = Names::parser())]
    path: Names,
    /// The new directory for the receipt
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Sign it with this SSH key: a private one, or the public one of a key in ssh-agent
    #[arg(long, value_name = "KEY", requires = "signer")]
    sign: Option<PathBuf>,
    /// The name of your organisation in the lists of those who check receipts
    #[arg(long, value_name = "NAME", requires = "sign", value_parser = signer)]
    signer: Option<String>,
    /// Make DIR/SNAPSHOT for each of so many latest snapshots of a schedule, unless it exists
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    latest: Option<u16>,
    /// Fail if the files are longer than this together, with their holes
    #[arg(long, value_name = "SIZE", default_value = "1T", value_parser = parse_bytes)]
    max_bytes: u64,
}

fn signer(name: &str) -> anyhow::Result<String> {
    ensure!(
        name.len() <= SIGNER_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte)),
        "a name has up to {SIGNER_BYTES_MAX} characters: an ASCII letter or digit, then those \
         and -_.@"
    );
    Ok(name.to_owned())
}

fn shown_path(path: &Path) -> String {
    plain(path.as_os_str().as_encoded_bytes())
}

pub(super) fn receipt(session: &Session, receipt: &Receipt, as_json: bool) -> anyhow::Result<()> {
    let history = session.history()?;
    if let Some(key) = &receipt.sign {
        File::open(key).with_context(|| format!("cannot read the key {}", shown_path(key)))?;
    }
    if let Some(count) = receipt.latest {
        return latest_receipts(session, receipt, &history, count, as_json);
    }
    let past = Past::named(session, &history, &receipt.snapshot)?;
    receipt.make(past, &receipt.out, as_json).context("no receipt was made")
}

/// One that fails does not keep the others from being made.
fn latest_receipts(
    session: &Session,
    receipt: &Receipt,
    history: &History,
    count: u16,
    as_json: bool,
) -> anyhow::Result<()> {
    let schedule = &receipt.snapshot;
    let scheduled = history.snapshots.iter().rev().filter(|it| {
        it.taken_by.is_none()
            && it.name.strip_prefix(schedule).map(str::len) == Some(SCHEDULED_SUFFIX.len())
    });
    let latest: Vec<_> = scheduled.take(count.into()).collect();
    ensure!(
        !latest.is_empty(),
        "no snapshot is of a schedule {schedule:?}: see `bftfs-node admin snapshot list`"
    );
    let mut failed = 0;
    for (age, snapshot) in latest.into_iter().enumerate() {
        let (past, out) = (Past { session, snapshot }, receipt.out.join(&snapshot.name));
        let done = if let Ok(statement) = fs::read_to_string(out.join(STATEMENT)) {
            receipt.check_earlier(&out, &statement)
        } else if age > 0 && matches!(past.find(&receipt.path), Ok(None)) {
            // The path may be younger than the schedule.
            continue;
        } else {
            receipt.make(past, &out, as_json)
        };
        if let Err(error) = done {
            eprintln!("{}: {error:#}", shown_path(&out));
            failed += 1;
        }
    }
    ensure!(failed == 0, "{failed} of the receipts could not be made");
    Ok(())
}

impl Receipt {
    /// Whether a receipt that exists already is the one that was asked for.
    fn check_earlier(&self, out: &Path, statement: &str) -> anyhow::Result<()> {
        let path = self.path.absolute();
        ensure!(
            format::is_about(statement, &path),
            "it is no receipt of {}: give each path its own --out",
            shown(&path)
        );
        if let Some(signer) = &self.signer {
            ensure!(
                out.join(format!("{signer}.sig")).exists(),
                "it is not signed by {signer}: move it away, and repeat this to derive your own"
            );
        }
        Ok(())
    }

    fn top(&self, past: Past<'_>) -> anyhow::Result<Attributes> {
        let absent = || absent(&self.path, &format!("the snapshot {:?}", past.snapshot.name));
        let top = past.find(&self.path)?.ok_or_else(absent)?;
        refuse_link(&top, &self.path.absolute()).map(|()| top)
    }

    /// The receipt gets its name only when it is whole, signed and durable.
    fn make(&self, past: Past<'_>, out: &Path, as_json: bool) -> anyhow::Result<()> {
        let (top, place) = (self.top(past)?, shown_path(out));
        let cannot_write = || format!("cannot write {place}");
        let whole = std::path::absolute(out).with_context(cannot_write)?;
        let parent = whole.parent().with_context(cannot_write)?;
        if self.latest.is_some() {
            fs::create_dir_all(parent).with_context(cannot_write)?;
        }
        // There, a draft may be impossible to rename or remove.
        let is_retained = getxattr(parent, RETENTION_XATTR, &mut [0_u8; 0]).is_ok();
        let is_unfinished = || {
            let is_directory = out.symlink_metadata().is_ok_and(|it| it.is_dir());
            is_retained && is_directory && out.join(STATEMENT).symlink_metadata().is_err()
        };
        let exists = || format!("{place} exists: give --out a new directory");
        ensure!(out.symlink_metadata().is_err() || is_unfinished(), exists());
        let (beside, mode) = if is_retained { (&*temp_dir(), 0o700) } else { (parent, 0o777) };
        let mut draft = tempfile::Builder::new()
            .prefix(".unfinished-receipt-")
            .permissions(Permissions::from_mode(mode))
            .tempdir_in(beside)
            .with_context(cannot_write)?;
        let mut lists = Lists::create(draft.path())?;
        let (names, bytes) = reading::fill(&mut lists, past, (&self.path, top), self.max_bytes)?;
        let time = past.snapshot.time;
        let digest = lists.finish(past.session.file.id, time, top.kind, &self.path.absolute())?;
        if let Some((key, signer)) = self.sign.as_ref().zip(self.signer.as_ref()) {
            sign(draft.path(), key, signer)
                .with_context(|| format!("cannot sign with {}", shown_path(key)))?;
        }
        let sync = |directory: &Path| File::open(directory)?.sync_all();
        // Another command may have begun or finished it meanwhile.
        let resumes = out.symlink_metadata().is_ok();
        let fits = || is_part(out, draft.path()).with_context(cannot_write);
        ensure!(!resumes || is_unfinished() && fits()?, exists());
        let moved = if is_retained {
            copy(draft.path(), parent, out, resumes).and_then(|()| sync(out))
        } else {
            sync(draft.path()).and_then(|()| fs::rename(draft.path(), out))
        };
        draft.disable_cleanup(moved.is_ok() && !is_retained);
        moved.and_then(|()| sync(parent)).with_context(|| {
            let advice = if is_unfinished() { " in full (repeat this to finish it)" } else { "" };
            cannot_write() + advice
        })?;
        if as_json {
            let made = json!({
                "out": place,
                "snapshot": past.snapshot.name,
                "names": names,
                "bytes": bytes,
                "statement": digest,
                "signer": self.signer,
            });
            println!("{made}");
        } else {
            let by = self
                .signer
                .as_ref()
                .map_or_else(|| "not signed".into(), |it| format!("signed by {it}"));
            let noun = if names == 1 { "name" } else { "names" };
            println!("{place}: {names} {noun}, {bytes} bytes, {by}\nstatement {digest}");
        }
        Ok(())
    }
}

/// Whether `out` has only files of the draft, with the same bytes.
fn is_part(out: &Path, draft: &Path) -> io::Result<bool> {
    let bytes = |path| File::open(path).map(|file| BufReader::new(file).bytes().map(Result::ok));
    for entry in fs::read_dir(out)? {
        let entry = entry?;
        let own = draft.join(entry.file_name());
        if !(entry.file_type()?.is_file() && own.exists() && bytes(own)?.eq(bytes(entry.path())?)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Nothing gets a name in `parent` before all is stored there. The statement comes last, since it
/// marks a whole receipt. If this `resumes`, files that `out` has already are left out.
fn copy(draft: &Path, parent: &Path, out: &Path, resumes: bool) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(draft)? {
        let (name, flags) = (entry?.file_name(), OFlags::TMPFILE | OFlags::WRONLY);
        if resumes && out.join(&name).exists() {
            continue;
        }
        let mut file = File::from(open(parent, flags, 0o666.into())?);
        io::copy(&mut File::open(draft.join(&name))?, &mut file)?;
        file.sync_all()?;
        files.push((name, file));
    }
    files.sort_by_key(|(name, _)| name == STATEMENT);
    if !resumes {
        fs::create_dir(out)?;
    }
    files.iter().try_for_each(|(name, file)| {
        let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
        Ok(linkat(CWD, unnamed, CWD, out.join(name), AtFlags::SYMLINK_FOLLOW)?)
    })
}

fn sign(receipt: &Path, key: &Path, signer: &str) -> anyhow::Result<()> {
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", NAMESPACE, "-f"]).arg(key);
    command.stdin(File::open(receipt.join(STATEMENT))?).stderr(Stdio::inherit());
    let signed = command.output().context("cannot run ssh-keygen: install openssh-client")?;
    ensure!(signed.status.success(), "ssh-keygen failed ({})", signed.status);
    let mut signature = File::create_new(receipt.join(format!("{signer}.sig")))?;
    signature.write_all(&signed.stdout)?;
    Ok(signature.sync_all()?)
}
