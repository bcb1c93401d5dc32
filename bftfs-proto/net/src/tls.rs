//! Mutual TLS 1.3. A peer's certificate must have the key that is pinned for the expected member.
//! It must be valid now and signed by the cluster's CA or, in a joint cluster, signed by that key.

use std::fmt;
use std::sync::Arc;

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::identity::{Identity, replica_named};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
};

use crate::counters::Counters;
use crate::members::{Members, Unknown};
use crate::presented::Presented;
use crate::roots::Roots;
use crate::version::SHOWING;

pub use crate::roots::TlsError;

/// The cryptography of every TLS connection, to replicas and to buckets.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange: see docs/threat-model.md")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Why a valid certificate of the CA is refused.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("its key is not in the cluster file")]
    Stranger,
    #[error("the access of client {0} was revoked")]
    Revoked(ClientId),
    #[error("replica {0} has another key now")]
    Replaced(ReplicaId),
    #[error("it is that of {0}, which does not dial this replica")]
    Direction(Principal),
    #[error("it is not that of replica {0}, which was dialled")]
    Impostor(ReplicaId),
    #[error("its key belongs to replica {0}, but the certificate names another member")]
    Misnamed(ReplicaId),
}

/// rustls tells both ends of a refusal in this form.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Peers of every release look for this word.
            Self::Stranger => f.write_str("Stranger"),
            _ => write!(f, "{self}"),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(match refusal {
            // This has its own TLS alert, which the peer evaluates.
            Refusal::Revoked(_) | Refusal::Replaced(_) => CertificateError::Revoked,
            _ => CertificateError::Other(OtherError(Arc::new(refusal))),
        })
    }
}

/// The parameters of the cluster that all handshakes use.
#[derive(Debug)]
pub(crate) struct Trust {
    provider: Arc<CryptoProvider>,
    roots: Arc<Roots>,
    members: Arc<Members>,
    counters: Arc<Counters>,
    /// The names for ALPN.
    protocols: Vec<Vec<u8>>,
    is_joint: bool,
}

impl Trust {
    pub(crate) fn new(
        file: &ClusterFile,
        members: Arc<Members>,
        counters: Arc<Counters>,
        protocols: Vec<Vec<u8>>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let roots = Arc::new(Roots::load(file, provider.clone())?);
        Ok(Self { provider, roots, members, counters, protocols, is_joint: file.is_joint() })
    }

    /// The TLS configuration for accepting connections as replica `me`.
    pub(crate) fn acceptor(
        &self,
        identity: &Identity,
        me: ReplicaId,
    ) -> Result<QuicServerConfig, TlsError> {
        let verifier = AcceptorsVerifier {
            roots: self.roots.clone(),
            me,
            members: self.members.clone(),
            counters: self.counters.clone(),
        };
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Presented::new(identity, self.is_joint, &self.provider)?);
        config.alpn_protocols = self.protocols.clone();
        config.alpn_protocols.push(SHOWING.into());
        // Neither tickets nor early data: every connection authenticates anew.
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        config.try_into().map_err(|_| TlsError::Cipher)
    }

    /// The TLS configuration for dialling replica `target`, for a link or to show certificates.
    pub(crate) fn dialer(
        &self,
        identity: &Identity,
        target: ReplicaId,
        only_shows: bool,
    ) -> Result<QuicClientConfig, TlsError> {
        let verifier = DialersVerifier {
            roots: self.roots.clone(),
            target,
            members: self.members.clone(),
            counters: self.counters.clone(),
        };
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Presented::new(identity, self.is_joint, &self.provider)?);
        config.alpn_protocols =
            if only_shows { vec![SHOWING.into()] } else { self.protocols.clone() };
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        config.try_into().map_err(|_| TlsError::Cipher)
    }
}

/// The DNS name in a replica's certificate.
pub(crate) fn replica_name(id: ReplicaId) -> String {
    format!("replica-{id}.bftfs")
}

/// The reason under which a refused handshake is counted.
fn reason(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "expired certificate".into(),
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "certificate of another authority".into(),
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            format!("certificate refused: {other}")
        }
        _ => "bad certificate".into(),
    }
}

#[derive(Debug)]
struct AcceptorsVerifier {
    roots: Arc<Roots>,
    me: ReplicaId,
    members: Arc<Members>,
    counters: Arc<Counters>,
}

impl AcceptorsVerifier {
    /// Between two replicas the one with the higher id dials, so that each pair has one connection.
    fn admit(&self, certificate: &CertificateDer<'_>) -> Result<(), Refusal> {
        match self.members.find(certificate) {
            Ok(Principal::Client(_)) => Ok(()),
            // The ends would derive different MAC keys, and each would call the other faulty.
            Ok(Principal::Replica(id)) if replica_named(certificate) != Some(id) => {
                Err(Refusal::Misnamed(id))
            }
            Ok(Principal::Replica(id)) if id > self.me => Ok(()),
            Ok(other) => Err(Refusal::Direction(other)),
            // It may have come while this one slept.
            Err(Unknown::Stranger) if replica_named(certificate) > Some(self.me) => Ok(()),
            Err(Unknown::Stranger) => Err(Refusal::Stranger),
            Err(Unknown::Revoked(id)) => Err(Refusal::Revoked(id)),
            Err(Unknown::Replaced(id)) => Err(Refusal::Replaced(id)),
        }
    }
}

impl ClientCertVerifier for AcceptorsVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A member has one certificate and needs no hint which to present.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refuse = |why: String| self.counters.reject(None, why);
        let now = self.roots.time(end_entity, now);
        let chained = self
            .roots
            .of(end_entity)
            .and_then(|roots| roots.dialers.verify_client_cert(end_entity, intermediates, now));
        let verified = chained.inspect_err(|error| refuse(reason(error)))?;
        let admitted = self.admit(end_entity);
        admitted.inspect_err(|why| refuse(format!("certificate refused: {why}")))?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, self.roots.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, self.roots.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.roots.algorithms().supported_schemes()
    }
}

#[derive(Debug)]
struct DialersVerifier {
    roots: Arc<Roots>,
    target: ReplicaId,
    members: Arc<Members>,
    counters: Arc<Counters>,
}

impl DialersVerifier {
    fn admit(&self, certificate: &CertificateDer<'_>) -> Result<(), Refusal> {
        match self.members.find(certificate) {
            Ok(Principal::Replica(id)) if id == self.target => Ok(()),
            Ok(Principal::Replica(id)) => Err(Refusal::Misnamed(id)),
            // It has the right name, and may have come while this one slept.
            Err(Unknown::Stranger) => Ok(()),
            Ok(_) | Err(_) => Err(Refusal::Impostor(self.target)),
        }
    }
}

impl ServerCertVerifier for DialersVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let now = self.roots.time(end_entity, now);
        let chained = self.roots.of(end_entity).and_then(|roots| {
            let verifier = &roots.acceptors;
            verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        });
        let verified = chained
            .and_then(|verified| self.admit(end_entity).map(|()| verified).map_err(Into::into));
        verified.inspect_err(|error| {
            self.counters.reject(Some(Principal::Replica(self.target)), reason(error));
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, self.roots.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, self.roots.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.roots.algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests;
