//! Reads the files of a snapshot from a quorum. No mount is involved, so no client can fake them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::mpsc::{self, Receiver};

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_fs::history::{History, HistoryQuestion, SnapshotInfo};
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, FileType, Ino, Operation, Outcome, READ_BYTES_MAX, ROOT,
    Response, Touch,
};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};

use super::Session;
use crate::tools::erased::Erased;
use crate::tools::text::shown;

pub(crate) const UNEXPECTED: &str = "the replicas sent an unexpected reply";

/// A path from the root of the file system.
#[derive(Clone)]
pub(crate) struct Names(pub(crate) Vec<Bytes>);

impl Names {
    pub(crate) fn parser() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(|path| Self::parse(&path))
    }

    fn parse(path: &OsStr) -> anyhow::Result<Self> {
        let names = path.as_bytes().split(|&byte| byte == b'/');
        let names: Vec<_> = names.filter(|name| !matches!(*name, b"" | b".")).collect();
        // An unset variable in a script must not stand for everybody's files.
        ensure!(
            !path.is_empty() && !names.contains(&&b".."[..]),
            "give a path from the root of the file system, without `..`, like /audit/cases/17"
        );
        // A real entry of this name may be a client's fake of a snapshot.
        ensure!(
            !names.contains(&&b".snapshots"[..]),
            "no path leads through .snapshots: name the snapshot, and give the path within it"
        );
        Ok(Self(names.into_iter().map(Bytes::copy_from_slice).collect()))
    }

    pub(crate) fn absolute(&self) -> Vec<u8> {
        [b"/", &self.0.join(&b'/')[..]].concat()
    }

    /// The path from the parent directory.
    pub(crate) fn last(&self) -> Vec<u8> {
        [&b"./"[..], self.0.last().map_or(&[][..], |name| &name[..])].concat()
    }
}

/// One snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Past<'a> {
    pub(crate) session: &'a Session,
    pub(crate) snapshot: &'a SnapshotInfo,
}

/// A read that is under way.
pub(crate) struct Pending(Receiver<Result<Outcome, Failure>>);

impl<'a> Past<'a> {
    pub(crate) fn named(
        session: &'a Session,
        history: &'a History,
        name: &str,
    ) -> anyhow::Result<Self> {
        let snapshot = history.snapshots.iter().find(|it| it.name == name).with_context(|| {
            format!("there is no snapshot {name:?}: see `bftfs-node admin snapshot list`")
        })?;
        Ok(Self { session, snapshot })
    }

    pub(crate) fn start(self, read: Operation) -> Pending {
        self.submit(read.at(self.snapshot.number).expect("snapshots answer this read"))
    }

    /// Asks for the first page of a file's runs.
    pub(crate) fn runs(self, ino: Ino) -> Pending {
        let snapshot = Some(self.snapshot.number);
        self.submit(Operation::AskHistory(HistoryQuestion::Authors { ino, snapshot, skip: 0 }))
    }

    fn submit(self, operation: Operation) -> Pending {
        let call = Call { credentials: Credentials::default(), operation };
        let (done, outcome) = mpsc::sync_channel(1);
        self.session.connection.submit(call, How::Read, move |result| drop(done.send(result)));
        Pending(outcome)
    }

    /// Starts the longest possible read of contents.
    pub(crate) fn read(self, file: &Attributes, offset: u64) -> Pending {
        let length = piece_bytes(file, offset);
        self.start(Operation::Read { ino: file.ino, offset, length, touch: Touch::Never })
    }

    /// The file with this path, if there is one. No symbolic link is followed.
    pub(crate) fn find(self, path: &Names) -> anyhow::Result<Option<Attributes>> {
        let find = || {
            let mut found = self.start(Operation::Getattr { ino: ROOT }).attributes()?;
            for name in &path.0 {
                let Some(parent) = found.as_ref().and_then(directory) else { return Ok(None) };
                found =
                    self.start(Operation::Lookup { parent, name: name.clone() }).attributes()?;
            }
            anyhow::Ok(found)
        };
        find().with_context(|| self.cannot_read(&path.absolute()))
    }

    pub(crate) fn erased(self, ino: Ino) -> Option<Erased> {
        Erased::of(|read| self.start(read).wait().ok(), ino)
    }

    pub(crate) fn cannot_read(self, path: &[u8]) -> String {
        format!("cannot read {} in the snapshot {:?}", shown(path), self.snapshot.name)
    }
}

/// The length of [`Past::read`].
pub(crate) fn piece_bytes(file: &Attributes, offset: u64) -> u32 {
    u32::try_from(file.size.saturating_sub(offset)).unwrap_or(u32::MAX).min(READ_BYTES_MAX)
}

pub(crate) fn directory(file: &Attributes) -> Option<Ino> {
    (file.kind == FileType::Directory).then_some(file.ino)
}

/// The error for a path that was not found in `place`.
pub(crate) fn absent(path: &Names, place: &str) -> anyhow::Error {
    anyhow!(
        "there is no {} in {place}: give a path without the mount point and without symbolic links",
        shown(&path.absolute())
    )
}

/// Refuses a symbolic link. Whoever names one almost always means its target.
pub(crate) fn refuse_link(file: &Attributes, path: &[u8]) -> anyhow::Result<()> {
    let is_link = file.kind == FileType::Symlink;
    ensure!(!is_link, "{} is a symbolic link: give its target, or its directory", shown(path));
    Ok(())
}

/// The snapshots that have this path below `top`, each with its file. All are asked at once.
pub(crate) fn find_in_all<'a>(
    session: &'a Session,
    history: &'a History,
    top: Ino,
    path: &Bytes,
) -> anyhow::Result<Vec<(Past<'a>, Ino)>> {
    let tops = history.snapshots.iter().map(|snapshot| (Past { session, snapshot }, top));
    path.split(|&byte| byte == b'/').try_fold(tops.collect(), |above: Vec<_>, name| {
        let ask = |(past, parent): (Past<'a>, Ino)| {
            (past, past.start(Operation::Lookup { parent, name: path.slice_ref(name) }))
        };
        let mut found = Vec::new();
        for (past, lookup) in above.into_iter().map(ask).collect::<Vec<_>>() {
            match lookup.0.recv().unwrap_or(Err(Failure::Deadline))? {
                Ok(Response::Attributes(file)) => found.push((past, file.ino)),
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE) => {}
                Err(errno) => bail!("{}: {errno}", past.cannot_read(path)),
                Ok(_) => bail!(UNEXPECTED),
            }
        }
        Ok(found)
    })
}

impl Pending {
    /// The response, or `None` for this error.
    pub(crate) fn unless(self, expected: Errno) -> anyhow::Result<Option<Response>> {
        match self.0.recv().unwrap_or(Err(Failure::Deadline))? {
            Ok(response) => Ok(Some(response)),
            Err(errno) if errno == expected => Ok(None),
            Err(Errno::ESTALE) => bail!("the snapshot was removed meanwhile"),
            Err(Errno::EIO) => {
                bail!("its contents are lost or out of reach: see `bftfs-node status`")
            }
            Err(errno @ (Errno::EACCES | Errno::EPERM)) => {
                bail!("{errno}: this needs an administrator whose rule lets it read as root")
            }
            Err(errno) => bail!("{errno}"),
        }
    }

    pub(crate) fn wait(self) -> anyhow::Result<Response> {
        self.unless(Errno::ENOENT)?.context(UNEXPECTED)
    }

    /// Contents, an extended attribute, or the target of a link.
    pub(crate) fn bytes(self) -> anyhow::Result<Bytes> {
        match self.wait()? {
            Response::Data(data) => Ok(data.to_bytes()),
            Response::Target(target) => Ok(target),
            _ => bail!(UNEXPECTED),
        }
    }

    fn attributes(self) -> anyhow::Result<Option<Attributes>> {
        match self.unless(Errno::ENOENT)? {
            Some(Response::Attributes(found)) => Ok(Some(found)),
            None => Ok(None),
            Some(_) => bail!(UNEXPECTED),
        }
    }
}
