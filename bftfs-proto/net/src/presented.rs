//! The certificate that this end presents. It is read from its file again, so that a renewed
//! certificate of a CA is used without a restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bftfs_config::identity::{Certificate, Identity, RENEWAL_DAYS, days_left};
use bftfs_config::reread::Reread;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{Error, SignatureScheme};
use tracing::{error, info, warn};

/// Resolves the certificate for each handshake.
#[derive(Debug)]
pub(crate) struct Presented {
    /// `None` if the certificate never expires.
    path: Option<PathBuf>,
    current: Mutex<Arc<CertifiedKey>>,
    renewals: Reread<Option<Vec<CertificateDer<'static>>>>,
}

impl Presented {
    pub(crate) fn new(
        identity: &Identity,
        is_joint: bool,
        provider: &CryptoProvider,
    ) -> Result<Arc<Self>, Error> {
        let key = provider.key_provider.load_private_key(identity.private_key())?;
        let (chain, path) = if is_joint {
            (vec![identity.lasting().map_err(|error| Error::General(error.to_string()))?], None)
        } else {
            (identity.chain.clone(), Some(identity.path().into()))
        };
        let current = Mutex::new(Arc::new(CertifiedKey::new(chain, key)));
        Ok(Arc::new(Self { path, current, renewals: Reread::new() }))
    }

    /// Returns the certificate in the file, if it has the same key and is valid now; otherwise the
    /// one that was presented last.
    fn current(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let old = current.clone();
        let renewed = move |path: &Path| Certificate::renewed(path, &old.cert);
        if let Some(chain) = self.path.as_ref().and_then(|path| self.renewals.get(path, renewed)?) {
            *current = Arc::new(CertifiedKey::new(chain, current.key.clone()));
        }
        current.clone()
    }
}

impl ResolvesServerCert for Presented {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Presented {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Days before the expiry of the certificate at which a warning is logged.
const WARNINGS: [i64; 4] = [RENEWAL_DAYS, 7, 1, 0];
/// How to renew the certificate.
pub(crate) const RENEW: &str =
    "renew it with `bftfs-certs renew` and replace the file; no restart is needed";
/// How to replace the CA.
pub(crate) const REPLACE_CA: &str =
    "replace the CA with `bftfs-certs new-ca`, which says how; no restart is needed";
/// How often the certificate is checked.
const PERIOD: Duration = Duration::from_secs(3600);

/// Returns the latest of [`WARNINGS`] that has been reached with this many days left.
fn warning(days_left: i64) -> Option<i64> {
    WARNINGS.into_iter().rfind(|days| days_left < *days)
}

/// Warns before the certificate in the file expires, and says what to do. Runs as long as the links
/// exist.
pub(crate) async fn watch(path: PathBuf, remedy: &str) {
    let mut reported = None;
    loop {
        reported = report(&path, remedy, reported);
        tokio::time::sleep(PERIOD).await;
    }
}

/// Logs a warning, unless it was logged before. Returns the current warning.
fn report(path: &Path, remedy: &str, reported: Option<i64>) -> Option<i64> {
    let Some(left) = days_left(path) else { return reported };
    let (due, path) = (warning(left), path.display());
    if due == reported {
        return reported;
    }
    match due {
        None => info!("the certificate {path} was renewed and is valid for {left} more days"),
        Some(0) => {
            error!("the certificate {path} has expired and is no longer accepted: {remedy}");
        }
        Some(_) => warn!("the certificate {path} expires in {left} days: {remedy}"),
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_due_30_7_and_1_days_before_a_certificate_expires_and_after() {
        let days = [400, 30, 29, 7, 6, 1, 0, -1, -400];
        let expected =
            [None, None, Some(30), Some(30), Some(7), Some(7), Some(1), Some(0), Some(0)];
        assert_eq!(days.map(warning), expected);
    }
}
