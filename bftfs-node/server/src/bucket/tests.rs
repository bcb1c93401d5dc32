//! Settings, directories, and servers on loopback that misbehave. `tests/garage.rs` has a real one.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::BucketError::{Broken, Refused, Unavailable};
use super::*;

mod rotation;

const SERVER: &str = "endpoint = 'http://127.0.0.1:1'\nbucket = 'cold'\n\
                      access_key = 'Access471147'\nsecret_key = 'Secret471147'\n";

fn parse(text: &str) -> anyhow::Result<ColdSettings> {
    ColdSettings::parse(text, Path::new("/etc/bftfs"))
}

#[track_caller]
fn assert_refused(text: &str, reason: &str) {
    let error = format!("{:#}", parse(text).unwrap_err());
    assert!(error.contains(reason) && !error.contains("471147"), "{error}");
}

type Kind = fn(String) -> BucketError;

#[track_caller]
fn assert_fails<T: fmt::Debug>(outcome: Result<T, BucketError>, kind: Kind, reason: &str) {
    let error = outcome.unwrap_err();
    let why = error.to_string();
    assert!(why.contains(reason) && !why.contains("471147") && error == kind(why), "{error:?}");
}

#[track_caller]
fn assert_unavailable<T: fmt::Debug>(outcome: Result<T, BucketError>, reason: &str) {
    assert_fails(outcome, Unavailable, reason);
}

#[test]
fn the_parser_refuses_settings_without_endpoint_or_keys() {
    assert_refused("", "`endpoint` is missing");
    for line in SERVER.lines() {
        let (name, _) = line.split_once(' ').unwrap();
        for instead in [String::new(), format!("{name} = ''"), format!("{name} = ' '")] {
            assert_refused(&SERVER.replace(line, &instead), &format!("`{name}` is missing"));
        }
    }
}

#[test]
fn mistakes_are_named_without_secrets() {
    for (right, wrong, reason) in [
        ("'Secret471147'", "Secret471147", "line 4"),
        ("'Secret471147'", "471147", "in quotes"),
        ("secret_key", "secret", "`secret` is unknown"),
        ("access_key", "Access471147", "a setting is unknown"),
        ("http://", "", "`endpoint`"),
        ("http://", "http://me:471147@", "`endpoint`"),
        ("'cold'", "'s3://cold'", "`bucket`"),
        ("Access471147", "Access471147\u{200b}", "`access_key` has a character"),
        ("Access471147", "Äccess471147", "`access_key` has a character"),
        ("Secret471147", "Secret\u{a0}471147", "`secret_key` has a character"),
        ("471147'\ns", "471147'\nsession_token = '\u{feff}471147'\ns", "`session_token` has a"),
    ] {
        assert_refused(&SERVER.replace(right, wrong), reason);
    }
    for more in ["directory = 'a'", "settle = 5", "scrub_rate = 5", "ca = 'a'", "prefix = '../a'"] {
        assert_refused(&format!("{SERVER}{more}"), more.split_once(' ').unwrap().0);
    }
    assert!(!format!("{:?}", parse(SERVER).unwrap()).contains("471147"));
    parse(&SERVER.replace("Secret471147", "a \"Schlüssel\" \\")).unwrap();
}

#[test]
fn cold_packs_in_a_bucket_are_encrypted_unless_the_file_says_no() {
    let texts = [SERVER, &format!("{SERVER}encrypt = false"), "directory = 'a'"];
    assert_eq!(
        texts.map(|text| parse(text).unwrap().open().unwrap().encrypt),
        [true, false, false]
    );
}

#[test]
fn settings_have_defaults_and_may_come_from_windows() {
    let read = |text: &str| {
        let all = parse(&format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        format!("{} {:?} {}", all.place, all.settle, all.scrub_bytes_per_second)
    };
    assert_eq!(read(SERVER), "http://127.0.0.1:1/cold 600s 1048576");
    let more = format!("{SERVER}prefix = '/a/b/'\nsettle = 0\nscrub_rate = '2KiB/s'\n");
    assert_eq!(read(&more), "http://127.0.0.1:1/cold/a/b 0ns 2048");
    assert_eq!(read("directory = 'cold'\nscrub_rate = 0"), "/etc/bftfs/cold 0ns 0");
    assert_eq!(read("directory = '/cold'\nsettle = '1min'"), "/cold 60s 1048576");
}

#[test]
fn dead_objects_are_kept_only_for_a_time_with_a_clear_unit() {
    let kept = |more| parse(&format!("{SERVER}{more}")).unwrap().open().unwrap().keep_dead;
    assert_eq!(["", "keep_dead = '2days'"].map(kept), [0, 48].map(Duration::from_hours));
    for time in ["7", "'3m'"] {
        assert_refused(&format!("{SERVER}keep_dead = {time}"), "write `keep_dead`");
    }
}

fn open(path: &Path) -> Bucket {
    Bucket::open(&ColdSettings::load(path).unwrap()).unwrap()
}

#[tokio::test]
async fn a_directory_keeps_objects_even_inside_a_runtime() {
    let dir = tempfile::Builder::new().prefix("cold ä%20#").tempdir().unwrap();
    let bucket = open(dir.path());
    bucket.put("tag/1", "abcdef".into()).unwrap();
    assert_eq!(fs::read(dir.path().join("tag/1")).unwrap(), b"abcdef");
    assert_eq!(dir.path().join("tag").metadata().unwrap().permissions().mode() & 0o077, 0);
    assert_eq!(bucket.get("tag/1", 2..6).unwrap(), "cdef");
    for range in [2..7, 6..7] {
        assert!(matches!(bucket.get("tag/1", range), Err(BucketError::Lost(_))));
    }
    for _ in 0..2 {
        bucket.delete("tag/1").unwrap();
        assert!(matches!(bucket.get("tag/1", 0..1), Err(BucketError::Lost(_))));
    }
}

#[test]
fn unfinished_uploads_go_when_their_object_is_written_or_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (bucket, tag) = (open(dir.path()), dir.path().join("tag"));
    let files = ["1#1", "1#2", "2#1", "3#1"].map(|name| tag.join(name));
    fs::create_dir(tag).unwrap();
    files.iter().for_each(|file| fs::write(file, "part").unwrap());
    bucket.put("tag/1", "whole".into()).unwrap();
    bucket.delete("tag/2").unwrap();
    assert_eq!(files.map(|file| file.exists()), [false, false, false, true]);
}

#[test]
fn an_unmounted_directory_loses_nothing_and_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let (point, away) = (dir.path().join("point"), dir.path().join("away"));
    fs::create_dir(&point).unwrap();
    let (bucket, restarted) = (open(&point), open(&point));
    let refuses_all = |bucket: &Bucket| {
        assert_unavailable(bucket.put("tag/2", "b".into()), "mount its disk");
        assert_unavailable(bucket.get("tag/1", 0..1), "mount its disk");
        assert_unavailable(bucket.delete("tag/1"), "mount its disk");
    };
    bucket.put("tag/1", "a".into()).unwrap();
    fs::rename(&point, &away).unwrap();
    refuses_all(&restarted);
    fs::create_dir(&point).unwrap();
    restarted.expect_tag("tag");
    refuses_all(&bucket);
    refuses_all(&restarted);
    fs::rename(&away, &point).unwrap();
    assert_eq!(restarted.get("tag/1", 0..1).unwrap(), "a");
}

/// A bucket whose server calls `answer` after the head of each request.
fn served(answer: impl Fn(TcpStream) -> io::Result<()> + Send + 'static) -> Bucket {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = SERVER.replace("127.0.0.1:1", &listener.local_addr().unwrap().to_string());
    thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = answer(stream);
        }
    });
    Bucket::open(&parse(&text).unwrap()).unwrap()
}

const PARTIAL: &str = "206 Partial Content\r\ncontent-range: bytes 0-999/2000";

#[test]
fn other_answers_than_no_such_key_prove_no_loss() {
    for (head, body, kind, reason) in [
        ("404 Not Found", "no route", Refused as Kind, "404"),
        ("403 Forbidden", "<Code>AccessDenied</Code> Access471147", Refused, "AccessDenied"),
        ("403 Forbidden", "<Code>RequestTimeTooSkewed</Code>", Refused, "clock"),
        ("403 Forbidden", "<Code>InvalidObjectState</Code>", Refused, "archive"),
        ("403 Forbidden\r\ncontent-length: 99", "<Code>Acc", Refused, "403"),
        ("400 Bad Request", "<Code>ExpiredToken</Code>", Refused, "new credentials"),
        ("400 Bad Request", "<Code>IncompleteBody</Code>", Unavailable, "not arrive whole"),
        ("400 Bad Request", "<Code>XMinioAdminBucketQuotaExceeded</Code>", Refused, "is full"),
        ("403 Forbidden", "<Code>SecondLevelDomainForbidden</Code>", Refused, "path-style"),
        ("403 Forbidden", "<Code>PathStyleDomainForbidden</Code>", Refused, "path-style"),
        ("413 Too Large", "<html></html>", Refused, "proxy"),
        ("503 Busy", "<Code>SlowDown</Code>", Unavailable, "SlowDown"),
        ("500 Error", "<Code>NoSuchKey</Code>", Broken, "500"),
        ("307 Elsewhere\r\nlocation: /other", "", Refused, "redirects are not followed"),
        (&*format!("{PARTIAL}\r\ncontent-length: 3").leak(), "abc", Broken, "expected 1000 bytes"),
        (&*format!("{PARTIAL}\r\ncontent-length: 1000").leak(), "abc", Broken, "cannot read"),
    ] {
        let bucket = served(move |mut stream| write!(stream, "HTTP/1.1 {head}\r\n\r\n{body}"));
        assert_fails(bucket.get("tag/1", 0..1000), kind, reason);
    }
}

#[test]
fn a_server_that_does_not_answer_ranges_as_s3_does_is_unsuitable_and_has_no_damage() {
    for (head, len) in [
        ("200 OK\r\ncontent-range: bytes 0-999/2000", 1000),
        ("200 OK", 1000),
        ("200 OK", 2000),
        ("206 Partial Content", 1000),
        ("206 Partial Content\r\ncontent-range: bytes 0-999/*", 1000),
        ("206 Partial Content\r\ncontent-range: bytes 1-1000/2000", 1000),
        ("206 Partial Content\r\ncontent-range: bytes 0-499/2000", 500),
        ("206 Partial Content\r\ncontent-range: bytes 0-1999/2000", 2000),
    ] {
        let answer = format!("HTTP/1.1 {head}\r\ncontent-length: {len}\r\n\r\n{}", "x".repeat(len));
        let bucket = served(move |mut stream| stream.write_all(answer.as_bytes()));
        assert_fails(bucket.get("tag/1", 0..1000), Refused, "another server");
    }
}

#[test]
fn only_an_error_of_the_disk_makes_a_file_in_a_directory_damaged() {
    use nix::errno::Errno::{EACCES, EBADMSG, EIO, EMFILE, ESTALE};
    for (errno, kind) in [
        (EIO, Broken as Kind),
        (EBADMSG, Broken),
        (EACCES, Refused),
        (EMFILE, Unavailable),
        (ESTALE, Unavailable),
    ] {
        let error =
            object_store::Error::Generic { store: "", source: io::Error::from(errno).into() };
        assert_fails(Err::<(), _>(directory::unread(&error)), kind, "os error");
    }
}

#[test]
fn uploads_carry_a_checksum_unless_that_is_turned_off() {
    const OF_ABC: &str = "x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    for (more, has_checksum) in [("", true), ("checksum = false", false)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let text = SERVER.replace("127.0.0.1:1", &listener.local_addr().unwrap().to_string());
        let bucket = Bucket::open(&parse(&(text + more)).unwrap()).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| bucket.put("tag/1", "abc".into()));
            let lines = BufReader::new(listener.accept().unwrap().0).lines().map(Result::unwrap);
            let found = lines.take_while(|line| !line.is_empty()).any(|line| line == OF_ABC);
            bucket.close();
            assert_eq!(found, has_checksum);
        });
    }
}

fn endless(head: &'static str, pause: Duration) -> Bucket {
    served(move |mut stream| {
        write!(stream, "HTTP/1.1 {head}\r\n\r\n")?;
        loop {
            stream.write_all(b"endless")?;
            thread::sleep(pause);
        }
    })
}

#[test]
fn endless_and_trickling_answers_are_ended() {
    let get = |head| endless(head, Duration::ZERO).get("tag/1", 0..1000);
    let long = format!("{PARTIAL}\r\ncontent-length: 9999999999").leak();
    assert_fails(get(long), Broken, "expected 1000 bytes");
    assert_fails(get("200 OK"), Refused, "as S3 does");
    assert_fails(get("403 Forbidden"), Refused, "403");
    assert_fails(endless("200 OK", Duration::ZERO).list_page("tag", None), Broken, "too long");
    let mut bucket = endless(PARTIAL, Duration::from_millis(100));
    bucket.timeout = Duration::from_millis(300);
    assert_unavailable(bucket.get("tag/1", 0..1000), "timed out");
}

#[test]
fn closing_ends_present_and_later_calls() {
    let (arrived, requests) = mpsc::channel();
    let bucket = served(move |stream| arrived.send(stream).map_err(io::Error::other));
    thread::scope(|scope| {
        let call = scope.spawn(|| bucket.get("tag/1", 0..1));
        let _unanswered = requests.recv().unwrap();
        bucket.close();
        assert_unavailable(call.join().unwrap(), "stopping");
    });
    assert_unavailable(bucket.delete("tag/1"), "stopping");
}

#[test]
fn a_server_with_tls_is_trusted_only_under_its_authority() {
    let [own, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap());
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(bftfs_net::tls::provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let mut tls = StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream);
            BufReader::new(&mut tls).lines().map_while(Result::ok).find(String::is_empty);
            let _ = tls.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let text = SERVER.replace("http://127.0.0.1:1", &endpoint) + "ca = 'ca.pem'";
    let trusting = |pem: &str| {
        fs::write(dir.path().join("ca.pem"), pem).unwrap();
        Bucket::open(&ColdSettings::parse(&text, dir.path()).unwrap())
    };
    assert_eq!(trusting(&own.cert.pem()).unwrap().delete("tag/1"), Ok(()));
    assert_unavailable(trusting(&other.cert.pem()).unwrap().delete("tag/1"), "certificate");
    assert!(format!("{:#}", trusting("").unwrap_err()).contains("has no certificate"));
}

#[test]
fn the_thread_that_writes_to_connections_gets_no_sigpipe() {
    let (_running, ended) = oneshot::channel();
    let runtime = start_runtime(ended).unwrap();
    let blocked = runtime.block_on(runtime.spawn(async { SigSet::thread_get_mask() }));
    assert!(blocked.unwrap().unwrap().contains(Signal::SIGPIPE));
}

fn succeeding_with(body: &'static str) -> Bucket {
    served(move |mut stream| write!(stream, "HTTP/1.1 200 OK\r\netag: \"1\"\r\n\r\n{body}"))
}

#[test]
fn a_listing_goes_on_while_it_has_a_token() {
    for (body, next) in [
        ("<ListBucketResult><NextContinuationToken/></ListBucketResult>", None),
        (
            "<?xml version='1.0'?>\n<ListBucketResult xmlns='urn:s3'><Name>cold</Name>\
             <IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>\
             </ListBucketResult>",
            Some("a"),
        ),
    ] {
        assert_eq!(succeeding_with(body).list_page("tag", None).unwrap().next.as_deref(), next);
    }
}

#[test]
fn only_a_whole_listing_counts() {
    for (body, reason) in [
        ("", "`endpoint`"),
        ("<Error><Code>InternalError</Code></Error>", "`endpoint`"),
        ("<html><body>Back soon</body></html>", "`endpoint`"),
        ("<ListAllMyBucketsResult><Buckets/></ListAllMyBucketsResult>", "`endpoint`"),
        ("<ListBucketResult><Name>cold</Name>", "`endpoint`"),
        ("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>", "ListObjectsV2"),
    ] {
        assert_fails(succeeding_with(body).list_page("tag", None), Broken, reason);
    }
    let bucket =
        served(|mut stream| write!(stream, "HTTP/1.1 404 No\r\n\r\n<Code>NoSuchKey</Code>"));
    assert_fails(bucket.list_page("tag", None), Refused, "`endpoint` without the name");
}

#[test]
fn a_page_in_place_of_the_server_stores_and_deletes_nothing() {
    let bucket = succeeding_with("<html><body>Back soon</body></html>");
    assert_fails(bucket.put("tag/1", Bytes::new()), Broken, "not as S3 does");
    assert_fails(bucket.delete("tag/1"), Broken, "not as S3 does");
}

#[test]
fn noncurrent_versions_are_listed_and_only_s3_itself_can_say_that_there_are_none() {
    let page = succeeding_with(
        "<?xml version='1.0'?>\n<ListVersionsResult xmlns='urn:s3'><Name>cold</Name><Prefix/>\
         <NextKeyMarker>t/2</NextKeyMarker><NextVersionIdMarker>v</NextVersionIdMarker>\
         <IsTruncated>true</IsTruncated>\
         <Version><Key>t/1</Key><IsLatest>true</IsLatest><Owner><ID>1</ID></Owner></Version>\
         <DeleteMarker><Key>t/2</Key><IsLatest>true</IsLatest></DeleteMarker>\
         <Version><Key>t/2</Key><IsLatest>false</IsLatest></Version></ListVersionsResult>",
    );
    let VersionPage { names, next } = page.list_versions(None).unwrap();
    assert_eq!((names, next), (vec!["t/2".into()], Some(("t/2".into(), "v".into()))));
    let refusing =
        |status| served(move |mut stream| write!(stream, "HTTP/1.1 {status} No\r\n\r\n"));
    let plain = succeeding_with("<ListBucketResult><Name>cold</Name></ListBucketResult>");
    for bucket in [refusing(501), plain, succeeding_with("<ListVersionsResult/>")] {
        let page = bucket.list_versions(None).unwrap();
        assert!(page.names.is_empty() && page.next.is_none());
    }
    assert_fails(refusing(403).list_versions(None), Refused, "s3:ListBucketVersions");
    let endless = "<ListVersionsResult><IsTruncated>true</IsTruncated></ListVersionsResult>";
    for body in ["", "<html><body>Back soon</body></html>", endless] {
        assert_fails(succeeding_with(body).list_versions(None), Broken, "not as S3 does");
    }
}
