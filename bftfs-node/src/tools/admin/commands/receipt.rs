//! `bftfs-node admin receipt`: states and signs what a path was in a snapshot (decision 0049).

mod each;
mod format;
mod reading;

use std::env::temp_dir;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use bftfs_config::input::parse_bytes;
use bftfs_fs::Attributes;
use bftfs_fs::history::{History, RETENTION_XATTR, SnapshotInfo};
use clap::Args;
use rustix::fs::{AtFlags, CWD, OFlags, getxattr, linkat, open};
use serde_json::json;

use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::past::{Names, Past, absent, refuse_link};
use crate::tools::erased::Erased;
use crate::tools::metrics;
use crate::tools::text::{plain, shown};
use each::Each;
use format::{Lists, NAMESPACE, STATEMENT};

/// What a schedule appends to its name.
const SCHEDULED_SUFFIX: &str = "-2027-01-31T1200Z";
const SIGNER_BYTES_MAX: usize = 64;
/// The mode of new directories: receipts show the names of files.
const MODE: u32 = 0o750;

#[derive(Args)]
#[command(after_help = "--json prints `out`, `snapshot`, `names`, `bytes`, `statement` and \
    `signer`. See also bftfs-receipts(7).")]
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
    /// Make DIR/SNAPSHOT/NAME for each name in the directory PATH. With --latest, do so in all of
    /// the schedule's snapshots, for the names in which something is new or has changed
    #[arg(long)]
    each: bool,
    /// Write the time of the last success to this file, for the textfile collector of Prometheus.
    /// Several paths can share it
    #[arg(long, value_name = "FILE")]
    metrics: Option<PathBuf>,
    /// Fail if the files are longer than this together, with their holes
    #[arg(long, value_name = "SIZE", default_value = "1T", value_parser = parse_bytes)]
    max_bytes: u64,
}

fn signer(name: &str) -> Result<String> {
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

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", shown_path(path))
}

pub(super) fn receipt(session: &Session, receipt: &Receipt, as_json: bool) -> Result<()> {
    let made = receipts(session, receipt, as_json);
    let Some(file) = &receipt.metrics else { return made };
    let (path, signer) = (format::escaped(&receipt.path.absolute()), receipt.signer.as_deref());
    let labels = format!("{{path={path:?},signer={:?}}}", signer.unwrap_or_default());
    let now = made.is_ok().then_some(UNIX_EPOCH.elapsed()?.as_secs());
    let written = metrics::write(file, "receipt", &labels, now);
    made?;
    written.with_context(|| cannot_write(file))
}

fn receipts(session: &Session, receipt: &Receipt, as_json: bool) -> Result<()> {
    let history = session.history()?;
    let mut last_imported = None;
    if let Some(key) = &receipt.sign {
        last_imported = session.succession()?.last_imported;
        File::open(key).with_context(|| format!("cannot read the key {}", shown_path(key)))?;
    }
    if let Some(count) = receipt.latest {
        return latest_receipts(session, receipt, &history, (count, last_imported), as_json);
    }
    let past = Past::named(session, &history, &receipt.snapshot)?;
    ensure!(
        Some(past.snapshot.number) > last_imported,
        "no receipt was made: the snapshot {:?} comes from an archive, whose keeper can have \
         forged it. Leave out --sign, or take a new snapshot",
        receipt.snapshot
    );
    if receipt.each {
        return Each { receipt, history: &history, past, age: None }.make(as_json);
    }
    receipt.make(past, &receipt.path, &receipt.out, as_json).context("no receipt was made")
}

/// One that fails does not keep the others from being made.
fn latest_receipts(
    session: &Session,
    receipt: &Receipt,
    history: &History,
    (count, last_imported): (u16, Option<u64>),
    as_json: bool,
) -> Result<()> {
    let schedule = &receipt.snapshot;
    let count = if receipt.each { usize::MAX } else { count.into() };
    let mut latest: Vec<_> = receipt.scheduled(history).take(count).enumerate().collect();
    // With `--each`, no later snapshot makes up for the oldest, which expires first.
    latest.sort_by_key(|(age, _)| receipt.each.then_some(std::cmp::Reverse(*age)));
    ensure!(
        !latest.is_empty(),
        "no snapshot is of a schedule {schedule:?}: see `bftfs-node admin snapshot list`"
    );
    latest.retain(|(_, it)| Some(it.number) > last_imported);
    ensure!(
        !latest.is_empty(),
        "the snapshots of {schedule:?} come from an archive, and are not signed: wait for the next"
    );
    let mut failed = 0;
    for (age, snapshot) in latest {
        let (past, out) = (Past { session, snapshot }, receipt.out.join(&snapshot.name));
        let done = if receipt.each {
            Each { receipt, history, past, age: Some(age) }.make(as_json)
        } else if age > 0 && !out.exists() && matches!(past.find(&receipt.path), Ok(None)) {
            // The path may be younger than the schedule.
            continue;
        } else {
            receipt.make_missing(past, &receipt.path, &out, as_json)
        };
        if let Err(error) = done {
            eprintln!("{}: {error:#}", shown_path(&out));
            // Later snapshots have what is left of the tree.
            failed += u64::from(!error.is::<Erased>());
        }
    }
    ensure!(failed == 0, "{failed} of the receipts could not be made");
    ensure!(
        history.schedules.iter().any(|it| it.name == *schedule),
        "the schedule {schedule:?} has ended, so newer files get no receipts: name another"
    );
    Ok(())
}

impl Receipt {
    /// The snapshots of the schedule, the latest first.
    fn scheduled<'a>(&self, history: &'a History) -> impl Iterator<Item = &'a SnapshotInfo> {
        let rest = |it: &SnapshotInfo| it.name.strip_prefix(&self.snapshot).map(str::len);
        let all = history.snapshots.iter().rev();
        all.filter(move |it| it.taken_by.is_none() && rest(it) == Some(SCHEDULED_SUFFIX.len()))
    }

    fn make_missing(&self, past: Past<'_>, path: &Names, out: &Path, json: bool) -> Result<()> {
        let exists = out.join(STATEMENT).is_file();
        if exists { self.check_earlier(path, out) } else { self.make(past, path, out, json) }
    }

    /// Whether a receipt that exists already is the one that was asked for.
    fn check_earlier(&self, path: &Names, out: &Path) -> Result<()> {
        let (path, statement) = (path.absolute(), fs::read_to_string(out.join(STATEMENT))?);
        ensure!(
            format::is_about(&statement, &path),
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

    fn top(&self, past: Past<'_>, path: &Names) -> Result<Attributes> {
        let absent = || absent(path, &format!("the snapshot {:?}", past.snapshot.name));
        let top = past.find(path)?.ok_or_else(absent)?;
        // A link that `--each` finds is stated like one in a tree.
        refuse_link(&top, &path.absolute()).or_else(|it| self.each.then_some(()).ok_or(it))?;
        Ok(top)
    }

    fn make(&self, past: Past<'_>, path: &Names, out: &Path, as_json: bool) -> Result<()> {
        let (top, place) = (self.top(past, path)?, shown_path(out));
        let above = (self.each || self.latest.is_some()).then_some(&*self.out);
        let (names, bytes, digest) = publish(out, above, |draft| {
            let mut lists = Lists::create(draft)?;
            let (names, bytes) = reading::fill(&mut lists, past, (path, top), self.max_bytes)?;
            let time = past.snapshot.time;
            let digest = lists.finish(past.session.file.id, time, top.kind, &path.absolute())?;
            if let Some((key, signer)) = self.sign.as_ref().zip(self.signer.as_ref()) {
                sign(draft, key, signer)
                    .with_context(|| format!("cannot sign with {}", shown_path(key)))?;
            }
            Ok((names, bytes, digest))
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

/// Makes the directory `out`, which gets its name only when it is whole and durable. If a directory
/// `above` it is given, the draft lies there, and missing parents are made.
fn publish<T>(
    out: &Path,
    above: Option<&Path>,
    fill: impl FnOnce(&Path) -> Result<T>,
) -> Result<T> {
    let cannot_write = || cannot_write(out);
    let whole = std::path::absolute(out).with_context(cannot_write)?;
    let parent = whole.parent().with_context(cannot_write)?;
    if above.is_some() {
        DirBuilder::new().recursive(true).mode(MODE).create(parent).with_context(cannot_write)?;
    }
    // There, a draft may be impossible to rename or remove.
    let is_retained = getxattr(parent, RETENTION_XATTR, &mut [0_u8; 0]).is_ok();
    let is_unfinished = || {
        let is_directory = out.symlink_metadata().is_ok_and(|it| it.is_dir());
        is_retained && is_directory && out.join(STATEMENT).symlink_metadata().is_err()
    };
    let exists = || format!("{} exists: give --out a new directory", shown_path(out));
    ensure!(out.symlink_metadata().is_err() || is_unfinished(), exists());
    let beside = above.unwrap_or(parent);
    let (beside, mode) = if is_retained { (&*temp_dir(), 0o700) } else { (beside, MODE) };
    let mut draft = tempfile::Builder::new()
        .prefix(".unfinished-receipt-")
        .permissions(Permissions::from_mode(mode))
        .tempdir_in(beside)
        .with_context(cannot_write)?;
    let filled = fill(draft.path())?;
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
    moved.and_then(|()| sync(parent)).map(|()| filled).with_context(|| {
        let advice = if is_unfinished() { " in full (repeat this to finish it)" } else { "" };
        cannot_write() + advice
    })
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
        DirBuilder::new().mode(MODE).create(out)?;
    }
    files.iter().try_for_each(|(name, file)| {
        let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
        Ok(linkat(CWD, unnamed, CWD, out.join(name), AtFlags::SYMLINK_FOLLOW)?)
    })
}

fn sign(receipt: &Path, key: &Path, signer: &str) -> Result<()> {
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", NAMESPACE, "-f"]).arg(key);
    command.stdin(File::open(receipt.join(STATEMENT))?).stderr(Stdio::inherit());
    let signed = command.output().context("cannot run ssh-keygen: install openssh-client")?;
    ensure!(signed.status.success(), "ssh-keygen failed ({})", signed.status);
    let mut signature = File::create_new(receipt.join(format!("{signer}.sig")))?;
    signature.write_all(&signed.stdout)?;
    Ok(signature.sync_all()?)
}
