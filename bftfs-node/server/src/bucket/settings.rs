//! The argument of `--cold`. No error quotes a value, since any may be a misplaced key.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bftfs_config::input::{TimeKind, parse_bytes, read_text};
use reqwest::Url;
use rustix::process::geteuid;
use toml::{Table, Value};

/// Some servers acknowledge an object before they sync it.
const SERVER_SETTLE: Duration = Duration::from_mins(10);
const SETTLE_MAX: Duration = Duration::from_hours(7 * 24);
const OTHERS_READ_OR_WRITE: u32 = 0o006;
const SCRUB_BYTES_PER_SECOND: u64 = 1 << 20;
const SERVER_NAMES: [&str; 9] = [
    "endpoint",
    "bucket",
    "access_key",
    "secret_key",
    "session_token",
    "region",
    "prefix",
    "ca",
    "checksum",
];
const OTHER_NAMES: [&str; 6] =
    ["directory", "encrypt", "encryption_key", "settle", "keep_dead", "scrub_rate"];

/// Where cold packs go, and how they are treated there.
#[derive(Clone, Debug)]
pub struct ColdSettings {
    pub(super) place: Place,
    /// As it was written.
    pub(super) encrypt: Option<bool>,
    /// The key of backups, as it was written.
    pub(super) encryption_key: Option<Secret>,
    /// How long a pack stays local after its upload, before its object is read back.
    pub settle: Duration,
    /// How long an object stays after it is no longer needed.
    pub(super) keep_dead: Duration,
    /// How fast cold packs are scrubbed. With 0 they are scrubbed only on request.
    pub scrub_bytes_per_second: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Place {
    Directory(PathBuf),
    S3(Box<Server>),
}

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) endpoint: Url,
    pub(super) bucket: String,
    pub(super) credentials: Credentials,
    /// The file of these settings, in which the credentials may change. No link is resolved.
    pub(super) file: Option<PathBuf>,
    pub(super) region: String,
    pub(super) prefix: String,
    pub(super) ca: Option<PathBuf>,
    /// Whether uploads carry their SHA-256.
    pub(super) checksum: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) access_key: Secret,
    pub(super) secret_key: Secret,
    pub(super) session_token: Option<Secret>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Secret(pub(super) String);

impl ColdSettings {
    /// Takes a directory for itself, and reads a file as TOML.
    ///
    /// Relative paths in the file start at its directory. A file that names no directory must name
    /// an endpoint, a bucket and both keys.
    pub fn load(path: &Path) -> Result<Self> {
        let load = || {
            let settings = Self::read(path)?;
            ensure!(
                settings.encrypts() || settings.encryption_key.is_none(),
                "`encryption_key` is for backups: for cold packs, write `encrypt = true`"
            );
            Ok(settings)
        };
        load().with_context(|| format!("cannot use {} for cold packs", path.display()))
    }

    /// Whether cold packs are to be encrypted. In a bucket they are, unless the file says no.
    pub fn encrypts(&self) -> bool {
        self.encrypt.unwrap_or(matches!(self.place, Place::S3(_)))
    }

    /// Fails if their file, which is at `path`, has a secret and is open to everybody.
    pub(crate) fn check_private(&self, path: &Path) -> Result<()> {
        let has_secret = matches!(self.place, Place::S3(_)) || self.encryption_key.is_some();
        let (mode, path) = (path.metadata()?.mode() & 0o777, path.display());
        ensure!(
            !has_secret || mode & OTHERS_READ_OR_WRITE == 0,
            "everybody has access to the secret key in {path} (mode {mode:03o}): run `chmod o-rw \
             {path}`"
        );
        Ok(())
    }

    /// Reads the settings of cold packs or of backups.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let path = path::absolute(path)?;
        if path.is_dir() {
            return Ok(Self::defaults(directory(path)?));
        }
        let text = File::open(&path).and_then(read_text).map_err(|error| unreadable(&error))?;
        let mut settings = Self::parse(&text, path.parent().unwrap_or(&path))?;
        if let Place::S3(server) = &mut settings.place {
            server.file = Some(path.clone());
        }
        Ok(settings)
    }

    fn defaults(place: Place) -> Self {
        let settle = match place {
            Place::Directory(_) => Duration::ZERO,
            Place::S3(_) => SERVER_SETTLE,
        };
        Self {
            place,
            encrypt: None,
            encryption_key: None,
            settle,
            keep_dead: Duration::ZERO,
            scrub_bytes_per_second: SCRUB_BYTES_PER_SECOND,
        }
    }

    pub(super) fn parse(text: &str, base: &Path) -> Result<Self> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|&byte| byte == b'\n').count();
            anyhow!("line {line} is not valid: write each setting once, as name = \"value\"")
        })?;
        let names = [&SERVER_NAMES[..], &OTHER_NAMES].concat();
        if let Some(name) = table.keys().find(|name| !names.contains(&name.as_str())) {
            let is_word = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_' | b'-'));
            let name = if is_word { format!("`{name}`") } else { "a setting".into() };
            bail!("{name} is unknown: the settings are {}", names.join(", "));
        }
        let mut settings = Self::defaults(match optional(&table, "directory")? {
            Some(path) => match SERVER_NAMES.iter().find(|&&name| table.contains_key(name)) {
                Some(name) => bail!("`directory` and `{name}` exclude each other: remove one"),
                None => directory(base.join(path))?,
            },
            None => Place::S3(Box::new(server(&table, base)?)),
        });
        if let Some(encrypt) = amount(&table, "encrypt") {
            let encrypt = encrypt.parse().ok().context("write `encrypt` as true or false")?;
            settings.encrypt = Some(encrypt);
        }
        if table.contains_key("encryption_key") {
            // Unlike other settings: a template that lacks its value must not turn encryption off.
            let key = optional(&table, "encryption_key")?.context("`encryption_key` is empty")?;
            settings.encryption_key = Some(Secret(key.to_owned()));
        }
        if let Some(settle) = amount(&table, "settle") {
            let settle = TimeKind::WithUnit.parse(&settle).ok().filter(|&time| time <= SETTLE_MAX);
            settings.settle =
                settle.context("write `settle` like \"10min\", and at most 7 days")?;
        }
        if let Some(time) = amount(&table, "keep_dead") {
            let time = TimeKind::Period.parse(&time).ok();
            settings.keep_dead = time.context("write `keep_dead` like \"7days\" or \"30min\"")?;
        }
        if let Some(rate) = amount(&table, "scrub_rate") {
            // A number alone could be meant as bytes or as MiB.
            let is_clear = rate == "0" || rate.ends_with(char::is_alphabetic);
            let rate = parse_bytes(rate.trim_end_matches("/s")).ok().filter(|_| is_clear);
            settings.scrub_bytes_per_second =
                rate.context("write `scrub_rate` like \"1MiB/s\", or 0 for only on request")?;
        }
        Ok(settings)
    }
}

fn unreadable(error: &io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::PermissionDenied => anyhow!(
            "user {} may not read it: give it to that user with chown, and check the directories \
             above it",
            geteuid().as_raw()
        ),
        io::ErrorKind::NotFound => anyhow!("{error}: name a directory or a file of settings"),
        _ => anyhow!("{error}"),
    }
}

/// The directory may be missing for now, unless it takes a look at the disk to resolve its path.
fn directory(path: PathBuf) -> Result<Place> {
    if path.components().any(|part| part == Component::ParentDir) {
        return path.canonicalize().map(Place::Directory).context("write `directory` without ..");
    }
    Ok(Place::Directory(path))
}

fn server(table: &Table, base: &Path) -> Result<Server> {
    let required = |name| {
        optional(table, name)?.with_context(|| {
            format!(
                "`{name}` is missing or empty: set `endpoint`, `bucket`, `access_key` and \
                 `secret_key`, or else `directory`; nothing is taken from the environment"
            )
        })
    };
    let word = |name: &str, value: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_word = value.bytes().all(is_plain) && !value.starts_with('.');
        ensure!(is_word, "write `{name}` with letters, digits, dots, dashes and underscores");
        Ok(value.to_owned())
    };
    let secret = |name| {
        let value = required(name)?;
        // The secret key only signs. The others are sent in a header.
        let is_allowed =
            |c: char| matches!(c, ' '..='~') || name == "secret_key" && c.escape_debug().eq([c]);
        ensure!(
            value.chars().all(is_allowed),
            "`{name}` has a character that no key has, perhaps an invisible one: type it again"
        );
        Ok(Secret(value.to_owned()))
    };
    let endpoint = Url::parse(required("endpoint")?).ok().filter(|url| {
        ["http", "https"].contains(&url.scheme())
            && url.username().is_empty()
            && [url.password(), url.query(), url.fragment()] == [None; 3]
    });
    let endpoint =
        endpoint.context("write `endpoint` like \"https://HOST:PORT\", without user or query")?;
    let ca = optional(table, "ca")?.map(|path| base.join(path));
    ensure!(ca.is_none() || endpoint.scheme() == "https", "`ca` needs an endpoint with https://");
    let prefix = optional(table, "prefix")?.unwrap_or_default().split('/');
    let prefix = prefix.filter(|part| !part.is_empty()).map(|part| word("prefix", part));
    let checksum = amount(table, "checksum").map_or(Ok(true), |text| text.parse());
    let token = optional(table, "session_token")?;
    Ok(Server {
        endpoint,
        bucket: word("bucket", required("bucket")?)?,
        credentials: Credentials {
            access_key: secret("access_key")?,
            secret_key: secret("secret_key")?,
            session_token: token.map(|_| secret("session_token")).transpose()?,
        },
        file: None,
        region: word("region", optional(table, "region")?.unwrap_or("us-east-1"))?,
        prefix: prefix.collect::<Result<Vec<_>>>()?.join("/"),
        ca,
        checksum: checksum.ok().context("write `checksum` as true or false")?,
    })
}

/// An empty text counts as none.
fn optional<'a>(table: &'a Table, name: &str) -> Result<Option<&'a str>> {
    match table.get(name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.trim()).filter(|text| !text.is_empty())),
        Some(_) => bail!("put the value of `{name}` in quotes"),
    }
}

/// Zero, true and false may be written without quotes.
fn amount(table: &Table, name: &str) -> Option<String> {
    table.get(name).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3(server) => {
                let endpoint = server.endpoint.as_str().trim_end_matches('/');
                let slash = if server.prefix.is_empty() { "" } else { "/" };
                write!(f, "{endpoint}/{}{slash}{}", server.bucket, server.prefix)
            }
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}
