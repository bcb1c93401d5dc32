//! The files of a receipt, as `docs/receipts.md` specifies them. Organisations with different
//! releases have to write the same bytes, so these never change.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bftfs_fs::history::AuthorRun;
use bftfs_fs::{FileType, Time};
use bftfs_proto::Digest;
use ring::digest::{Context, SHA256};

use super::cannot_write;
use crate::tools::admin::connection::walk::Visit;
use crate::tools::admin::wording::runs::{exact_date, format_run};

pub(super) const STATEMENT: &str = "statement";
/// Keeps a signature from serving another purpose (ssh-keygen(1)).
pub(super) const NAMESPACE: &str = "bftfs-receipt";

/// A SHA-256 that is being computed.
pub(super) struct Sum(Context);

impl Default for Sum {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sum {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn hex(self) -> String {
        Digest(self.0.finish().as_ref().try_into().expect("it has 256 bits")).to_string()
    }
}

/// One file of a receipt.
struct Part {
    name: &'static str,
    path: PathBuf,
    file: BufWriter<File>,
    sum: Sum,
}

impl Part {
    fn create(directory: &Path, name: &'static str) -> anyhow::Result<Self> {
        let path = directory.join(name);
        let file = File::create_new(&path).with_context(|| cannot_write(&path))?;
        Ok(Self { name, path, file: BufWriter::new(file), sum: Sum::default() })
    }

    fn add(&mut self, pieces: &[&[u8]]) -> anyhow::Result<()> {
        let bytes = pieces.concat();
        self.sum.add(&bytes);
        self.file.write_all(&bytes).with_context(|| cannot_write(&self.path))
    }

    fn finish(mut self) -> anyhow::Result<String> {
        let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_all());
        synced.with_context(|| cannot_write(&self.path))?;
        Ok(self.sum.hex())
    }
}

/// What the statement refers to.
pub(super) struct Lists {
    directory: PathBuf,
    entries: Part,
    sums: Part,
    authors: Part,
}

impl Lists {
    pub(super) fn create(directory: &Path) -> anyhow::Result<Self> {
        let [entries, sums, authors] =
            ["entries", "SHA256SUMS", "authors"].map(|name| Part::create(directory, name));
        Ok(Self { directory: directory.into(), entries: entries?, sums: sums?, authors: authors? })
    }

    /// Only a symbolic link has a `target`.
    pub(super) fn add_entry(
        &mut self,
        Visit { path, file }: &Visit,
        target: &[u8],
    ) -> anyhow::Result<()> {
        let kind = match file.kind {
            FileType::Symlink => return self.entries.add(&[b"l ", path, b"//", target, b"\0"]),
            FileType::Regular => &format!("f {}", file.size),
            FileType::Directory => "d",
            FileType::Fifo => "p",
            FileType::Socket => "s",
            FileType::CharDevice => "c",
            FileType::BlockDevice => "b",
        };
        self.entries.add(&[kind.as_bytes(), b" ", path, b"\0"])
    }

    pub(super) fn add_sum(&mut self, path: &[u8], sum: Sum) -> anyhow::Result<()> {
        let mut quoted = Vec::with_capacity(path.len());
        for &byte in path {
            match byte {
                b'\\' => quoted.extend(br"\\"),
                b'\n' => quoted.extend(br"\n"),
                b'\r' => quoted.extend(br"\r"),
                _ => quoted.push(byte),
            }
        }
        let mark = if quoted == path { "" } else { "\\" };
        self.sums.add(&[mark.as_bytes(), sum.hex().as_bytes(), b"  ", &quoted, b"\n"])
    }

    pub(super) fn add_run(&mut self, path: &[u8], run: &AuthorRun) -> anyhow::Result<()> {
        self.authors.add(&[format!("{} {}\n", escaped(path), format_run(run)).as_bytes()])
    }

    /// Writes the statement, and returns its SHA-256.
    pub(super) fn finish(
        self,
        cluster: Digest,
        time: Time,
        kind: FileType,
        path: &[u8],
    ) -> anyhow::Result<String> {
        let kind = if kind == FileType::Directory { "tree" } else { "file" };
        let (time, path) = (exact_date(time), escaped(path));
        let head = format!("bftfs receipt 1\ncluster {cluster}\ntime {time}\n{kind} {path}\n");
        let mut statement = Part::create(&self.directory, STATEMENT)?;
        statement.add(&[head.as_bytes()])?;
        for list in [self.entries, self.sums, self.authors] {
            let name = list.name;
            statement.add(&[format!("{}  {name}\n", list.finish()?).as_bytes()])?;
        }
        statement.finish()
    }
}

/// Whether a statement has this path.
pub(super) fn is_about(statement: &str, path: &[u8]) -> bool {
    let line = statement.lines().nth(3).and_then(|line| line.split_once(' '));
    line.is_some_and(|(_, stated)| stated == escaped(path))
}

/// Unlike names in messages, this depends on no version of Unicode.
pub(super) fn escaped(path: &[u8]) -> String {
    let mut text = String::new();
    for &byte in path {
        if byte.is_ascii_graphic() && byte != b'\\' {
            text.push(byte.into());
        } else {
            text += &format!("\\x{byte:02x}");
        }
    }
    text
}
