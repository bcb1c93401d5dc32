//! The versions of the wire protocol, which ALPN negotiates. It also compares the cluster and,
//! between replicas, their settings.

use bftfs_config::cluster_file::ClusterFile;
use bftfs_proto::level::Feature;
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use bftfs_proto::{Digest, codec};
use quinn::crypto::rustls::HandshakeData;

use crate::failure::LinkError;

/// The wire versions that this program speaks, the newest first.
const SPOKEN: [&str; 2] = ["bftfs/8", WITHOUT_SCRUBS];
/// The wire version of release 0.5.0.
const WITHOUT_SCRUBS: &str = "bftfs/7";
/// Those of the releases up to 0.4.0. They are named only to be refused with a reason: a peer that
/// shares no name with us would be taken for one of [`FIRST`].
const RETIRED: [&str; 2] = ["bftfs/6", "bftfs/5"];
/// The wire version of release 0905bbe, whose protocol could give wrong answers.
const FIRST: &str = "bftfs/1";

/// The name of a handshake that only shows certificates.
pub(crate) const SHOWING: &str = "bftfs certificates";

/// Hexadecimal digits of a digest of settings. It tells mistakes, and proves nothing.
const SETTINGS_DIGITS: usize = 16;

/// The names that a member offers in ALPN, in the order of preference. Some give a connection. The
/// others are there so that both ends learn why there is none, which a handshake that fails does
/// not tell: each has its reason, in words that are true at both ends.
#[derive(Debug)]
pub(crate) struct Protocols(Vec<(String, Option<LinkError>)>);

impl Protocols {
    pub(crate) fn new(file: &ClusterFile, me: Principal) -> Self {
        // In an older cluster, settings that no longer matter may have come to differ.
        let compares =
            matches!(me, Principal::Replica(_)) && Feature::ComparedSettings.holds_at(file.level());
        let mut names = Vec::new();
        for version in SPOKEN {
            if compares {
                names.extend(with_settings(version, file));
            }
            names.push((format!("{version} {}", file.id), None));
        }
        for version in RETIRED {
            let reason = format!(
                "one end speaks {version} (release 0.4.0 or earlier) and the other {}. Upgrade \
                 it, as docs/upgrading.md describes",
                SPOKEN[0]
            );
            names.push((format!("{version} {}", file.id), Some(LinkError::Other(reason))));
        }
        let of_others = SPOKEN.into_iter().chain(RETIRED);
        names.extend(of_others.map(|version| (version.into(), Some(LinkError::OtherCluster))));
        let too_old = format!(
            "one end speaks {FIRST} (release 0905bbe) and the other {}. Upgrade the mounts and \
             move the cluster's data with `bftfs-node export`, as docs/upgrading.md describes",
            SPOKEN[0]
        );
        names.push((FIRST.into(), Some(LinkError::Other(too_old))));
        Self(names)
    }

    pub(crate) fn names(&self) -> Vec<Vec<u8>> {
        self.0.iter().map(|(name, _)| name.clone().into_bytes()).collect()
    }

    /// Why a connection must not be used.
    pub(crate) fn mismatch(&self, quic: &quinn::Connection) -> Option<LinkError> {
        let chosen = chosen_name(quic);
        let found = self.0.iter().find(|(name, _)| name.as_bytes() == chosen);
        found.map_or(Some(LinkError::OtherCluster), |(_, reason)| reason.clone())
    }
}

pub(crate) fn chosen_name(quic: &quinn::Connection) -> Vec<u8> {
    let data = quic.handshake_data().and_then(|any| any.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).unwrap_or_default()
}

/// Whether the wire version of a connection has this kind of message.
pub(crate) fn carries(quic: &quinn::Connection, message: &Message) -> bool {
    !matches!(message, Message::Scrub(_) | Message::ScrubProgress(_) | Message::Introduction { .. })
        || !chosen_name(quic).starts_with(WITHOUT_SCRUBS.as_bytes())
}

/// A name with a digest of all settings, then one without the last setting, and so on. The first
/// that two replicas share tells the first setting in which they differ.
fn with_settings(version: &str, file: &ClusterFile) -> Vec<(String, Option<LinkError>)> {
    // Only in a joint cluster do their keys stay in the file.
    let admins = file.clients.iter().filter(|(_, client)| client.admin);
    let admins: Vec<_> = admins.map(|(id, it)| (id, file.is_joint().then_some(it.key))).collect();
    let settings = [
        ("`durability`", codec::encode(&file.durability.name())),
        ("`capacity_bytes`", codec::encode(&file.capacity_bytes)),
        ("`capacity_inodes`", codec::encode(&file.capacity_inodes)),
        ("`memory_bytes`", codec::encode(&file.memory_bytes)),
        ("the clients with `admin = true`", codec::encode(&admins)),
        ("the number of `[[replica]]`", codec::encode(&file.members.founders(file.count()))),
    ];
    let name = |digest: Digest| format!("{version} {}", &digest.to_string()[..SETTINGS_DIGITS]);
    let (mut names, mut digest) = (Vec::new(), Digest::of(&file.id.0));
    for (field, value) in settings {
        let reason = format!("the cluster files of the two replicas differ in {field}");
        names.push((name(digest), Some(LinkError::Other(reason))));
        digest = Digest::of(&[&digest.0[..], &value].concat());
    }
    names.push((name(digest), None));
    names.reverse();
    names
}

#[cfg(test)]
mod tests {
    use bftfs_config::VERSION;
    use bftfs_proto::level::LEVEL;

    use super::*;

    #[test]
    fn the_version_names_the_newest_wire_version_and_level() {
        assert!(VERSION.ends_with(&format!("wire {}, level {LEVEL})", SPOKEN[0])), "{VERSION}");
    }
}
