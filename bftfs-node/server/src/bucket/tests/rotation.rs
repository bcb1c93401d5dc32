//! Credentials that change while a bucket is open.

use std::io::Read as _;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, mkfifoat};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::*;

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Collects the warnings of all threads.
struct Log;

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, it: &dyn fmt::Debug| WARNINGS.lock().push(format!("{it:?}")));
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// A server that knows a request by its access key, followed by its token.
struct Provider {
    dir: tempfile::TempDir,
    address: String,
    valid: Arc<Mutex<&'static str>>,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Provider {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (dir, address) = (tempfile::tempdir().unwrap(), listener.local_addr().unwrap());
        let (valid, seen) = (Arc::new(Mutex::new("old")), Arc::default());
        let provider = Self { dir, address: address.to_string(), valid, seen };
        let (valid, seen) = (provider.valid.clone(), provider.seen.clone());
        thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let mut reader = BufReader::new(&stream);
                let lines = reader.by_ref().lines().map(Result::unwrap);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
                let after = |text| head.split(text).nth(1)?.split(['/', '\n']).next();
                let length = after("content-length: ").map_or(0, |it| it.parse().unwrap());
                reader.read_exact(&mut vec![0; length]).unwrap();
                let token = after("x-amz-security-token: ").unwrap_or_default();
                let who = format!("{}{token}", after("Credential=").unwrap());
                let (status, body) = match after("range: ") {
                    _ if who != *valid.lock() => ("400 Bad", "<Code>ExpiredToken</Code>"),
                    Some(_) => ("206 Partial Content\r\ncontent-range: bytes 0-0/1", "x"),
                    None if head.starts_with("GET") => ("200 OK", "<ListBucketResult/>"),
                    None => ("200 OK\r\netag: 0", ""),
                };
                seen.lock().push(who);
                let more = format!("connection: close\r\ncontent-length: {}", body.len());
                write!(stream, "HTTP/1.1 {status}\r\n{more}\r\n\r\n{body}").unwrap();
            }
        });
        provider.install(&provider.settings("old"));
        provider
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("cold.toml")
    }

    fn settings(&self, key: &str) -> String {
        SERVER.replace("127.0.0.1:1", &self.address).replace("Access471147", key)
    }

    fn install(&self, text: &str) {
        fs::write(self.dir.path().join("new"), text).unwrap();
        fs::rename(self.dir.path().join("new"), self.file()).unwrap();
    }

    fn accept(&self, who: &'static str) {
        *self.valid.lock() = who;
    }

    fn take_seen(&self) -> String {
        std::mem::take(&mut *self.seen.lock()).join(" ")
    }
}

#[test]
fn no_call_fails_for_an_old_key_if_the_file_has_the_new_one() {
    let provider = Provider::new();
    let settings = BackupSettings::load(&provider.file()).unwrap();
    let (cold, backups) = (open(&provider.file()), settings.open().unwrap());
    let calls: [(_, &dyn Fn()); 8] = [
        ("a", &|| cold.put("tag/1", "x".into()).unwrap()),
        ("b", &|| assert_eq!(cold.get("tag/1", 0..1).unwrap(), "x")),
        ("c", &|| drop(cold.list_page("tag", None).unwrap())),
        ("d", &|| cold.delete("tag/1").unwrap()),
        ("e", &|| backups.put("packs/1", "x".into()).unwrap()),
        ("f", &|| assert_eq!(backups.get("packs/1", 0..1).unwrap(), "x")),
        ("g", &|| drop(backups.list_page("packs", None).unwrap())),
        ("h", &|| backups.delete("packs/1").unwrap()),
    ];
    for (key, call) in calls {
        provider.install(&format!("{}session_token = '+token'", provider.settings(key)));
        provider.accept(format!("{key}+token").leak());
        call();
        provider.take_seen();
        call();
        assert_eq!(provider.take_seen(), format!("{key}+token"));
    }
}

/// As when the new key may only read.
#[test]
fn the_former_key_makes_a_call_that_the_new_one_may_not() {
    let provider = Provider::new();
    let bucket = open(&provider.file());
    provider.install(&provider.settings("new"));
    provider.accept("new");
    bucket.get("tag/1", 0..1).unwrap();
    provider.take_seen();
    provider.accept("old");
    assert_eq!((bucket.put("tag/1", "x".into()), &*provider.take_seen()), (Ok(()), "new old"));
}

#[test]
fn a_switched_link_is_followed() {
    let provider = Provider::new();
    let at = |name: &str| provider.dir.path().join(name);
    let publish = |key| {
        fs::create_dir(at(key)).unwrap();
        fs::write(at(key).join("cold.toml"), provider.settings(key)).unwrap();
        symlink(key, at("..next")).unwrap();
        fs::rename(at("..next"), at("..data")).unwrap();
    };
    publish("first");
    symlink("..data/cold.toml", at("link")).unwrap();
    let bucket = open(&at("link"));
    publish("second");
    provider.accept("second");
    assert_eq!(bucket.delete("tag/1"), Ok(()));
}

#[test]
fn a_bad_file_or_another_place_leaves_the_old_key_in_force() {
    tracing::subscriber::set_global_default(Log).unwrap();
    let provider = Provider::new();
    let (bucket, new) = (open(&provider.file()), provider.settings("new"));
    for text in [
        None,
        Some(String::new()),
        Some(new[..new.len() - 5].to_owned()),
        Some(format!("{new}session_token = \"a\\nb\"")),
        Some(new.replace(&provider.address, "127.0.0.1:1")),
        Some(new.replace("'cold'", "'other'")),
        Some(format!("{new}prefix = 'other'")),
        Some("directory = 'other'".into()),
    ] {
        provider.install(&provider.settings("old"));
        provider.accept("new");
        assert_fails(bucket.delete("tag/1"), Refused, "ExpiredToken");
        match text {
            Some(text) => provider.install(&text),
            None => fs::remove_file(provider.file()).unwrap(),
        }
        // Each refusal has the file read.
        for _ in 0..2 {
            assert_fails(bucket.delete("tag/1"), Refused, "ExpiredToken");
        }
        let own = format!("from {}", provider.file().display());
        let said = Vec::from_iter(WARNINGS.lock().extract_if(.., |line| line.contains(&own)));
        assert!(said.len() == 1 && !said[0].contains("471147"), "{said:?}");
        provider.accept("old");
        assert_eq!((bucket.delete("tag/1"), &*provider.take_seen()), (Ok(()), "old old old old"));
    }
}

/// The file may lack its last line yet, or the provider may need time to learn of the key.
#[test]
fn the_old_key_serves_until_the_new_one_has_worked() {
    let provider = Provider::new();
    let bucket = open(&provider.file());
    provider.install(&provider.settings("new"));
    // Nothing is refused before, so only the timer has the file read.
    let tried = (0..6000).find(|_| {
        thread::sleep(Duration::from_millis(20));
        assert_eq!(bucket.delete("tag/1"), Ok(()));
        provider.take_seen() == "new old"
    });
    assert!(tried.is_some());
    provider.accept("new");
    assert_eq!(bucket.delete("tag/1"), Ok(()));
    provider.take_seen();
    assert_eq!((bucket.delete("tag/1"), &*provider.take_seen()), (Ok(()), "new"));
}

#[test]
fn a_file_that_hangs_stops_no_call_and_makes_no_refusal_final() {
    let provider = Provider::new();
    let (bucket, pipe) = (open(&provider.file()), provider.dir.path().join("pipe"));
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
    fs::rename(pipe, provider.file()).unwrap();
    provider.accept("new");
    assert_unavailable(bucket.delete("tag/1"), "hangs");
    provider.accept("old");
    assert_eq!(bucket.delete("tag/1"), Ok(()));
}

#[test]
fn credentials_that_a_server_echoes_are_not_shown() {
    let token = "Token471147".repeat(100);
    let provider = Provider::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = SERVER.replace("127.0.0.1:1", &listener.local_addr().unwrap().to_string());
    provider.install(&format!("{text}session_token = '{token}'"));
    let settings = ColdSettings::load(&provider.file()).unwrap();
    let bucket = Bucket::open(&settings).unwrap();
    assert!(!format!("{settings:?} {bucket:?}").contains("471147"));
    let echo = format!("Access471147 Secret471147 {token}");
    for (answer, reason) in [
        (format!("403 No\r\n\r\n<Code>{token}</Code><Message>{echo}</Message>"), "403"),
        (format!("206 Part\r\ncontent-length: 1\r\ncontent-range: {echo}\r\n\r\nx"), "(secret)"),
    ] {
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut stream = listener.accept().unwrap().0;
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(stream, "HTTP/1.1 {answer}").unwrap();
            });
            assert_fails(bucket.get("tag/1", 0..1), Refused, reason);
        });
    }
}
