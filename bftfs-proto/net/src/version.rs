//! Versions: that of the programs, and those of the wire protocol, which ALPN negotiates.

use bftfs_proto::Digest;
use quinn::crypto::rustls::HandshakeData;

/// What `--version` prints after the name of a program: the release, and the newest formats and
/// level that it knows.
pub const VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (disk 4, archive 2, wire bftfs/5, level 2)");

/// The wire versions that this program speaks, the newest first. None is ever taken out: a peer
/// that shares none of them would be taken for one of [`FIRST`].
const SPOKEN: &[&str] = &["bftfs/5"];
/// The wire version of release 0905bbe, whose protocol could give wrong answers.
const FIRST: &str = "bftfs/1";

/// Both ends read this.
pub(crate) const OTHER_ID: &str =
    "its cluster has another id: one of the two has an old cluster file";

/// The names that a member offers in ALPN, in the order of preference. Those with the cluster's id
/// give a connection. The others are there so that both ends learn why there is none, which a
/// handshake that fails does not tell.
pub(crate) fn offered(cluster: &Digest) -> Vec<Vec<u8>> {
    let usable = SPOKEN.iter().map(|version| format!("{version} {cluster}").into_bytes());
    let telling = SPOKEN.iter().chain([&FIRST]).map(|version| version.as_bytes().to_vec());
    usable.chain(telling).collect()
}

/// Why a connection must not be used, in words that are true at both ends.
pub(crate) fn mismatch(quic: &quinn::Connection, cluster: &Digest) -> Option<String> {
    let data = quic.handshake_data().and_then(|any| any.downcast::<HandshakeData>().ok());
    let chosen = data.and_then(|data| data.protocol).unwrap_or_default();
    if offered(cluster)[..SPOKEN.len()].contains(&chosen) {
        return None;
    }
    if chosen != FIRST.as_bytes() {
        return Some(OTHER_ID.to_owned());
    }
    Some(format!(
        "one end speaks {FIRST} (release 0905bbe) and the other {}. Upgrade the mounts and move \
         the cluster's data with `bftfs-node export`, as docs/upgrading.md describes",
        SPOKEN[0]
    ))
}

#[cfg(test)]
mod tests {
    use bftfs_proto::level::LEVEL;

    use super::*;

    #[test]
    fn the_version_names_the_newest_wire_version_and_level() {
        assert!(VERSION.ends_with(&format!("wire {}, level {LEVEL})", SPOKEN[0])), "{VERSION}");
    }
}
