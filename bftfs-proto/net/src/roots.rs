//! The CA that this end trusts. Its certificates are read from their file again, so that a new CA
//! is trusted without a restart, and an old one no longer.
//!
//! A joint cluster has no CA: each certificate is signed by its own key, and only the pins count.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::identity::{Certificate, IdentityError, load_chain};
use bftfs_config::reread::Reread;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The CA's certificate cannot be read.
    #[error(transparent)]
    Ca(#[from] IdentityError),
    /// rustls refuses the CA, the certificate or the key.
    #[error("TLS cannot be set up with these certificates: {0}")]
    Refused(String),
    /// QUIC needs AES-128-GCM for its first packets (RFC 9001 section 5.2).
    #[error("the TLS library lacks the initial cipher of QUIC, AES-128-GCM")]
    Cipher,
}

impl From<Error> for TlsError {
    fn from(error: Error) -> Self {
        Self::Refused(error.to_string())
    }
}

/// Verifies who has signed a certificate.
#[derive(Debug)]
pub(crate) struct Roots {
    provider: Arc<CryptoProvider>,
    /// The file of the CA and what it contained last, unless the cluster is a joint one.
    ca: Option<(PathBuf, Mutex<Arc<Verifiers>>)>,
    reads: Reread<Option<Vec<CertificateDer<'static>>>>,
}

/// What follows from the certificates of the CA.
#[derive(Debug)]
pub(crate) struct Verifiers {
    chain: Vec<CertificateDer<'static>>,
    /// For those who dial this end.
    pub(crate) dialers: Arc<dyn ClientCertVerifier>,
    /// For those whom this end dials.
    pub(crate) acceptors: Arc<WebPkiServerVerifier>,
}

impl Roots {
    pub(crate) fn load(
        file: &ClusterFile,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        if file.is_joint() {
            return Ok(Self { provider, ca: None, reads: Reread::new() });
        }
        let verifiers = Verifiers::new(load_chain(&file.ca_path())?, &provider)?;
        let ca = Some((file.ca_path(), Mutex::new(Arc::new(verifiers))));
        Ok(Self { provider, ca, reads: Reread::new() })
    }

    /// The verifiers for a peer's certificate. Those of a CA are for the certificates in its file,
    /// or the last ones that could be used.
    pub(crate) fn of(&self, leaf: &CertificateDer<'_>) -> Result<Arc<Verifiers>, Error> {
        let Some((path, current)) = &self.ca else {
            let own = Verifiers::new(vec![leaf.clone().into_owned()], &self.provider);
            return own.map(Arc::new).map_err(|_| CertificateError::BadEncoding.into());
        };
        let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
        let chain = self.reads.get(path, |path| load_chain(path).ok()).flatten();
        let changed = chain.filter(|chain| *chain != current.chain);
        if let Some(Ok(verifiers)) = changed.map(|chain| Verifiers::new(chain, &self.provider)) {
            *current = Arc::new(verifiers);
        }
        Ok(current.clone())
    }

    /// The time at which a peer's certificate must be valid. Without a CA its owner can choose any
    /// dates, so they keep nobody out, and its own first second is taken.
    pub(crate) fn time(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> UnixTime {
        let own = Certificate::parse(leaf).filter(|_| self.ca.is_none());
        let first = own.and_then(|own| own.validity.from.try_into().ok());
        first.map_or(now, |first| UnixTime::since_unix_epoch(Duration::from_secs(first)))
    }

    /// The algorithms with which a peer may prove that it has its key.
    pub(crate) fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.provider.signature_verification_algorithms
    }
}

impl Verifiers {
    fn new(
        chain: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        chain.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        let roots = Arc::new(roots);
        let refused =
            |error: rustls::server::VerifierBuilderError| TlsError::Refused(error.to_string());
        let (of_dialers, of_acceptors) = (
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()),
            WebPkiServerVerifier::builder_with_provider(roots, provider.clone()),
        );
        let dialers = of_dialers.build().map_err(refused)?;
        let acceptors = of_acceptors.build().map_err(refused)?;
        Ok(Self { chain, dialers, acceptors })
    }
}
