//! Why a connection was closed or not established.
//!
//! A refusal counts only from the key of a replica. A restarted replica tells no client that it is
//! revoked until it has executed what it had voted for.

use std::io;

use quinn::{ConnectionError, TransportErrorCode};
use rustix::io::Errno;

use super::Code;
use crate::failure::{LinkError, OTHER_ID};

/// Characters of a peer's text that are quoted.
const QUOTED_CHARS: usize = 200;

/// What a replica advises a client whose MACs are wrong.
pub(super) const WRONG_ID: &str = "correct its id in the cluster file, or else in client.entry";

/// Why the kernel sends no packet.
pub(super) fn unsent(error: &io::Error) -> LinkError {
    let cause = match Errno::from_io_error(error) {
        Some(Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => {
            "there is no route: check this machine's network or VPN, and that it has that version \
             of IP"
        }
        Some(Errno::PERM | Errno::ACCESS) => {
            "this machine's firewall or VPN forbids it: let UDP to that address out"
        }
        Some(Errno::MSGSIZE) => "the MTU of the interface is too small: raise it to 1228 or more",
        _ => &error.to_string(),
    };
    LinkError::Unsent(cause.into())
}

/// Whether the peer reports that our access was revoked, either by closing a connection or by a TLS
/// alert during the handshake (RFC 9001 section 4.8).
pub(super) fn is_revoked(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(close) => close.error_code == Code::Revoked.into(),
        ConnectionError::ConnectionClosed(close) => {
            let alert = u8::from(rustls::AlertDescription::CertificateRevoked);
            u64::from(close.error_code) == 0x100 + u64::from(alert)
        }
        _ => false,
    }
}

/// Quotes and escapes a peer's text, so that it cannot be mistaken for ours.
fn quoted(words: &[u8]) -> String {
    let words = String::from_utf8_lossy(words);
    let more = if words.chars().count() > QUOTED_CHARS { " ..." } else { "" };
    format!("{:?}{more}", words.chars().take(QUOTED_CHARS).collect::<String>())
}

/// Quotes why a handshake was refused, without what rustls puts around a reason of ours.
fn refusal(words: &[u8]) -> String {
    let words = String::from_utf8_lossy(words);
    let ours = words.split_once("Other(OtherError(").and_then(|(_, it)| it.strip_suffix("))"));
    quoted(ours.unwrap_or(&words).as_bytes())
}

/// The TLS alerts about a certificate of an unknown CA, and of another one with the same name (RFC
/// 8446 section 6.2).
const OTHER_CA: [u8; 2] = [48, 51];

fn is_about_ca(code: TransportErrorCode) -> bool {
    OTHER_CA.into_iter().any(|alert| code == TransportErrorCode::crypto(alert))
}

/// Why a connection was closed or not established. Peers tell some causes only in words.
pub(super) fn explain(error: &ConnectionError) -> LinkError {
    use ConnectionError::{ApplicationClosed, ConnectionClosed, TransportError};
    LinkError::Other(match error {
        ApplicationClosed(close) if close.reason == OTHER_ID => return LinkError::OtherCluster,
        ApplicationClosed(close) if close.reason.ends_with(WRONG_ID.as_bytes()) => {
            return LinkError::WrongId(quoted(&close.reason));
        }
        ApplicationClosed(close) => format!("the peer closed it: {}", quoted(&close.reason)),
        ConnectionClosed(close) if is_about_ca(close.error_code) => {
            "it does not trust the CA of our certificate: compare ca.crt on both machines".into()
        }
        TransportError(error) if is_about_ca(error.code) => {
            "its certificate is of a CA that we do not trust: compare ca.crt on both machines"
                .into()
        }
        ConnectionClosed(_) if is_revoked(error) => return LinkError::Revoked,
        ConnectionClosed(close) if close.reason.ends_with(b"(Stranger))") => {
            return LinkError::Stranger;
        }
        ConnectionClosed(close) => format!("the peer refused it: {}", refusal(&close.reason)),
        TransportError(error) if error.reason.ends_with("(Stranger))") => {
            "its key is not admitted, as far as this replica has the state".into()
        }
        TransportError(error) => format!("refused by us: {}", refusal(error.reason.as_bytes())),
        ConnectionError::TimedOut => return LinkError::TimedOut,
        ConnectionError::Reset => "the peer restarted".into(),
        ConnectionError::LocallyClosed => "closed by us".into(),
        other => other.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_words_are_quoted_on_one_line_and_cut() {
        let close = |reason: &str| {
            let (error_code, reason) = (Code::Shutdown.into(), reason.to_owned().into());
            explain(&ConnectionError::ApplicationClosed(quinn::ApplicationClose {
                error_code,
                reason,
            }))
            .to_string()
        };
        let forged = "bye\n2026-12-17 ERROR replica 0's state \"differs\"\u{1b}[2J";
        let expected =
            r#"the peer closed it: "bye\n2026-12-17 ERROR replica 0's state \"differs\"\u{1b}[2J""#;
        assert_eq!(close(forged), expected);
        let long = close(&"x".repeat(100_000));
        assert_eq!(long, format!("the peer closed it: \"{}\" ...", "x".repeat(QUOTED_CHARS)));
    }
}
