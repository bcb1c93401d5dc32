//! A bucket that takes little CPU time: a directory behind as much of S3 as replicas use.
//! It listens on loopback, checks neither signatures nor contents, and ends with this process.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

pub(super) struct Mock {
    dir: PathBuf,
    delay: Duration,
    reads: AtomicU64,
    read_bytes: AtomicU64,
}

impl Mock {
    /// Serves the new directory `dir`, and answers after `delay`. Also returns text for `--cold`.
    pub(super) fn start(dir: PathBuf, delay: Duration) -> Result<(Arc<Self>, String)> {
        fs::create_dir(&dir)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let settings = format!(
            "endpoint = 'http://{}'\nbucket = 'mock'\naccess_key = 'none'\nsecret_key = 'none'\n\
             settle = 0\n",
            listener.local_addr()?
        );
        let mock =
            Arc::new(Self { dir, delay, reads: AtomicU64::new(0), read_bytes: AtomicU64::new(0) });
        let shared = Arc::clone(&mock);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let mock = Arc::clone(&shared);
                thread::spawn(move || mock.serve(&stream));
            }
        });
        Ok((mock, settings))
    }

    /// Ranges of objects that it has sent.
    pub(super) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Bytes of objects that it has sent.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Any error closes the connection, which the replica reports.
    fn serve(&self, mut stream: &TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut input = BufReader::new(stream);
        loop {
            let lines = input.by_ref().lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let field = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
            let Some((method, name)) = head.first().and_then(|line| line.split_once(' ')) else {
                return Ok(());
            };
            let path = self.dir.join(blake3::hash(name.as_bytes()).to_string());
            thread::sleep(self.delay);
            let (status, body) = match method {
                "PUT" => {
                    let length = field("content-length: ").context("no length")?.parse()?;
                    io::copy(&mut input.by_ref().take(length), &mut File::create(path)?)?;
                    ("200 OK".to_owned(), Vec::new())
                }
                "GET" if !path.exists() => {
                    ("404 Not Found".to_owned(), b"<Error><Code>NoSuchKey</Code></Error>".to_vec())
                }
                "GET" => {
                    let range = field("range: bytes=").and_then(|range| range.split_once('-'));
                    let ((first, last), file) = (range.context("no range")?, File::open(path)?);
                    let [first, last, size] =
                        [first.parse()?, last.parse()?, file.metadata()?.len()];
                    let end = size.min(last.saturating_add(1));
                    ensure!(first < end, "an empty range");
                    let mut body = vec![0; (end - first).try_into()?];
                    file.read_exact_at(&mut body, first)?;
                    self.reads.fetch_add(1, Ordering::Relaxed);
                    self.read_bytes.fetch_add(end - first, Ordering::Relaxed);
                    (format!("206 Part\r\ncontent-range: bytes {first}-{}/{size}", end - 1), body)
                }
                "DELETE" => ("204 No Content".to_owned(), Vec::new()),
                _ => bail!("replicas do not use {method}"),
            };
            let head = format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\netag: \"1\"\r\n\
                 last-modified: Sat, 01 Jan 2000 00:00:00 GMT\r\n\r\n",
                body.len()
            );
            stream.write_all(head.as_bytes())?;
            stream.write_all(&body)?;
        }
    }
}
