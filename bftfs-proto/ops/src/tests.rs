//! A process that is operated over both of its ends.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixListener;
use std::sync::Mutex;

use super::*;
use crate::metrics::Durations;

/// Counts commands, and is ready until it is told to scrub.
#[derive(Default)]
struct Toy(Mutex<Vec<OperatorCommand>>);

impl Operated for Toy {
    type Report = Vec<OperatorCommand>;

    async fn perform(
        &self,
        command: OperatorCommand,
    ) -> Result<Vec<OperatorCommand>, CommandError> {
        if command == OperatorCommand::Rotate {
            return Err(CommandError::Unsupported);
        }
        let mut done = self.0.lock().expect("no panic");
        let before = done.clone();
        done.push(command);
        Ok(before)
    }

    fn measure(report: &Vec<OperatorCommand>, metrics: &mut Metrics) {
        metrics.count("commands", "Commands so far", &[("who", "a \"b\"")], report.len() as u64);
        metrics.flag("idle", "Whether nothing happened", &[], report.is_empty());
        let buckets = vec![(0.1, 2), (1.0, 1)];
        let took = Durations { sum: 0.75, count: 4, buckets };
        metrics.durations("took_seconds", "Durations", &[("op", "read")], took);
    }

    fn unready(report: &Vec<OperatorCommand>) -> Option<String> {
        report.contains(&OperatorCommand::Scrub).then(|| "it scrubs".to_owned())
    }
}

#[test]
fn a_socket_carries_out_commands_and_replaces_only_a_stale_one() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let path = directory.path().join("s");
    drop(UnixListener::bind(&path).expect("a stale socket"));
    let desk = Desk::open(Toy::default(), Some(&path), None).expect("opens");
    assert_eq!(ask(&path, OperatorCommand::Scrub).expect("answers"), "[]\n");
    assert_eq!(
        ask(&path, OperatorCommand::Status).expect("answers"),
        "[{\"command\":\"scrub\"}]\n"
    );
    let refused = ask(&path, OperatorCommand::Rotate).expect_err("not that").to_string();
    assert!(refused.ends_with("refuses: a mount only has the command status"), "{refused}");

    let mut stream = std::os::unix::net::UnixStream::connect(&path).expect("connects");
    stream.write_all(b"scrub\n").expect("writes");
    let reply = io::read_to_string(stream).expect("reads");
    assert!(reply.starts_with(r#"{"error":"send a line such as {\"command\":"#), "{reply}");

    let second = Desk::open(Toy::default(), Some(&path), None);
    assert!(matches!(second, Err(DeskError::Answered(_))), "{second:?}");
    drop(desk);
    assert!(!path.exists());
    assert!(matches!(ask(&path, OperatorCommand::Status), Err(AskError::Silent(..))));
    std::fs::write(&path, b"").expect("a file");
    let file = Desk::open(Toy::default(), Some(&path), None);
    assert!(matches!(file, Err(DeskError::NoSocket(_))), "{file:?}");
}

#[test]
fn a_reader_that_sends_nothing_gets_the_status_and_a_late_command_is_carried_out() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let path = directory.path().join("s");
    let _desk = Desk::open(Toy::default(), Some(&path), None).expect("opens");
    let connect = || std::os::unix::net::UnixStream::connect(&path).expect("connects");
    let mut silent = connect();
    assert_eq!(io::read_to_string(&silent).expect("reads"), "[]\n");
    silent.write_all(b"{\"command\":\"scrub\"}\n").expect("writes");
    let has_scrubbed = |_| {
        let closed = connect();
        closed.shutdown(std::net::Shutdown::Write).expect("closes");
        io::read_to_string(closed).expect("reads").contains("scrub")
    };
    assert!((0..1000).any(has_scrubbed));
}

fn over_http(toy: Toy) -> (Desk, SocketAddr) {
    let desk = Desk::open(toy, None, Some(([127, 0, 0, 1], 0).into())).expect("opens");
    let address = desk.http().expect("it serves HTTP");
    (desk, address)
}

/// Sends a request and returns the status line and the body.
fn http(address: SocketAddr, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).expect("connects");
    write!(stream, "{request} HTTP/1.1\r\nHost: a\r\n\r\n").expect("writes");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("reads");
    let (head, body) = text.split_once("\r\n\r\n").expect("a response");
    (head.lines().next().unwrap_or_default().to_owned(), body.to_owned())
}

#[test]
fn http_reports_and_changes_nothing() {
    let (desk, free) = over_http(Toy(Mutex::new(vec![OperatorCommand::Rotate])));
    let (status, metrics) = http(free, "GET /metrics");
    assert_eq!(status, "HTTP/1.1 200 OK");
    assert_eq!(metrics, METRICS);
    assert_eq!(http(free, "GET /livez").0, "HTTP/1.1 200 OK");
    assert_eq!(http(free, "GET /readyz").1, "ok\n");
    assert_eq!(http(free, "HEAD /readyz"), ("HTTP/1.1 200 OK".to_owned(), String::new()));
    assert_eq!(http(free, "POST /status").0, "HTTP/1.1 405 Method Not Allowed");
    assert_eq!(http(free, "GET /scrub").0, "HTTP/1.1 404 Not Found");
    let (_, json) = http(free, "GET /status");
    assert!(json.starts_with(r#"[{"command":"rotate"}"#), "{json}");
    let taken = Desk::open(Toy::default(), None, Some(free)).expect_err("taken").to_string();
    assert!(taken.contains("choose another address for --http"), "{taken}");
    drop(desk);
}

const METRICS: &str = r#"# HELP bftfs_commands_total Commands so far
# TYPE bftfs_commands_total counter
bftfs_commands_total{who="a \"b\""} 1
# HELP bftfs_idle Whether nothing happened
# TYPE bftfs_idle gauge
bftfs_idle 0.0
# HELP bftfs_took_seconds Durations
# TYPE bftfs_took_seconds histogram
bftfs_took_seconds_bucket{op="read",le="0.1"} 2
bftfs_took_seconds_bucket{op="read",le="1"} 3
bftfs_took_seconds_bucket{op="read",le="+Inf"} 4
bftfs_took_seconds_sum{op="read"} 0.75
bftfs_took_seconds_count{op="read"} 4
"#;

#[test]
fn a_process_that_is_not_ready_says_why() {
    let (_desk, free) = over_http(Toy(Mutex::new(vec![OperatorCommand::Scrub])));
    let (status, body) = http(free, "GET /readyz");
    assert_eq!((&*status, &*body), ("HTTP/1.1 503 Service Unavailable", "not ready: it scrubs\n"));
}

#[test]
fn a_port_alone_is_one_of_loopback() {
    assert_eq!(parse_http("9100"), Ok(([127, 0, 0, 1], 9100).into()));
    assert_eq!(parse_http("10.0.0.1:80"), Ok(([10, 0, 0, 1], 80).into()));
    assert_eq!(parse_http("localhost:9100"), parse_http("9100"));
    assert_eq!(parse_http(":9100"), parse_http("9100"));
    assert!(parse_http("localhost").is_err());
}
