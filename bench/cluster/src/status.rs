//! What replicas and mounts tell about themselves on their sockets.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// What a replica or a mount says of itself. What only one of them has is zero for the other.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Counters {
    /// Its process.
    pub pid: u32,
    /// The view that a replica is in.
    pub view: u64,
    /// The primary of that view.
    pub primary: u32,
    /// Whether that view has begun for a replica: between two views it orders nothing.
    pub active: bool,
    /// The last sequence number that a replica has executed.
    pub last_executed: u64,
    /// The last stable checkpoint of a replica.
    pub last_stable: u64,
    /// Protocol messages sent.
    pub messages_sent: u64,
    /// Protocol messages received.
    pub messages_received: u64,
    /// Bytes of protocol messages sent.
    pub bytes_sent: u64,
    /// Bytes of protocol messages received.
    pub bytes_received: u64,
    /// Times that a journal was forced to disk.
    pub fsyncs: u64,
    /// Everything else, by name.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// What a replica says of its cold packs.
#[derive(Clone, Debug, Deserialize)]
pub struct ColdStatus {
    /// Packs in the bucket.
    pub packs: u64,
    /// Their size.
    pub bytes: u64,
    /// Size of the full packs that are still local.
    pub waiting_bytes: u64,
    /// Why the bucket cannot be used now.
    pub problem: Option<String>,
}

impl Counters {
    /// The cold packs of a replica. Fails unless it runs with `--cold`.
    pub fn cold(&self) -> Result<ColdStatus> {
        let cold = self.other.get("store").map_or(&Value::Null, |store| &store["cold"]);
        ColdStatus::deserialize(cold).context("the status does not tell of cold packs")
    }

    /// The operations that the replicas executed for a mount, ordered or as fast reads.
    #[must_use]
    pub fn operations(&self) -> Option<u64> {
        Some(self.ordered()? + self.other.get("operations")?.get("reads")?.as_u64()?)
    }

    /// Those of them that were ordered.
    #[must_use]
    pub fn ordered(&self) -> Option<u64> {
        self.other.get("operations")?.get("ordered")?.as_u64()
    }
}

/// Asks the process behind a socket.
///
/// # Errors
/// If nobody answers there, or not in the agreed form.
pub fn query(socket: &Path) -> Result<Counters> {
    let text = bftfs_ops::ask(socket, bftfs_ops::OperatorCommand::Status)?;
    serde_json::from_str(&text)
        .with_context(|| format!("cannot understand the answer on {}", socket.display()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixListener;

    use super::*;

    /// Listens in a new folder, and answers the first who connects with `answer`.
    fn answered(answer: &'static str) -> Result<Counters> {
        let folder = tempfile::tempdir().expect("a folder");
        let socket = folder.path().join("s");
        let listener = UnixListener::bind(&socket).expect("a socket");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept()?;
            assert_eq!(std::io::read_to_string(&stream)?, "{\"command\":\"status\"}\n");
            stream.write_all(answer.as_bytes())
        });
        let result = query(&socket);
        server.join().expect("it answers").expect("it is heard");
        result
    }

    #[test]
    fn an_answer_is_read_with_what_nobody_foresaw() {
        let counters = answered("{\"view\":3,\"last_executed\":7,\"new\":1}\n").expect("JSON");
        assert_eq!((counters.view, counters.last_executed, counters.last_stable), (3, 7, 0));
        assert_eq!(counters.other["new"], 1);
    }

    #[test]
    fn operations_are_ordered_or_fast_reads() {
        let mount = r#"{"operations": {"ordered": 3, "reads": 2, "fallbacks": 1}}"#;
        assert_eq!(serde_json::from_str::<Counters>(mount).expect("JSON").operations(), Some(5));
        assert_eq!(Counters::default().operations(), None);
    }

    #[test]
    fn what_is_no_answer_is_an_error() {
        assert!(answered("").is_err());
        assert!(answered("[\n").is_err());
        assert!(query(Path::new("/nowhere/s")).is_err());
    }
}
