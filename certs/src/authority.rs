//! Ed25519 keys and their X.509 certificates, signed by the cluster's CA or by the key itself.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_config::cluster_file::is_client_name;
use bftfs_config::identity::{Certificate, load_chain, parse_key};
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::types::ReplicaId;
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{EncodePrivateKey as _, KeypairBytes};
use ed25519_dalek::{Signer as _, SigningKey};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SignatureAlgorithm,
};

use crate::{CertsError, DAYS_MAX, files, leaf_paths};

/// The CA's certificate, in the cluster's directory.
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
/// The CA's private key, in the cluster's directory.
pub(crate) const CA_KEY: &str = "ca.key";
/// The last line of each certificate in a file.
const PEM_END: &str = "-----END CERTIFICATE-----";
/// Certificates are valid from some time before their creation, because clocks differ.
pub const BACKDATING: Duration = Duration::from_secs(3600);

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// Start of the period.
    pub from: SystemTime,
    /// End of the period.
    pub to: SystemTime,
}

impl Period {
    /// The period of this many days from now.
    ///
    /// # Errors
    /// [`CertsError::Days`] if `days` is 0 or more than [`DAYS_MAX`].
    pub fn days(days: u32) -> Result<Self, CertsError> {
        if !(1..=DAYS_MAX).contains(&days) {
            return Err(CertsError::Days(days));
        }
        let now = SystemTime::now();
        Ok(Self { from: now - BACKDATING, to: now + Duration::from_secs(u64::from(days) * 86_400) })
    }

    fn apply(self, params: &mut CertificateParams) {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + self.from.duration_since(UNIX_EPOCH).unwrap_or_default();
        params.not_after = epoch + self.to.duration_since(UNIX_EPOCH).unwrap_or_default();
    }
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A replica: it accepts connections and opens them.
    Replica(ReplicaId),
    /// A client, by its name: it only opens connections.
    Client(String),
}

impl Subject {
    /// The base name of its files.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Replica(_) => "replica",
            Self::Client(_) => "client",
        }
    }

    /// Its directory in the cluster's directory.
    #[must_use]
    pub fn dir(&self) -> String {
        match self {
            Self::Replica(id) => format!("replica-{id}"),
            Self::Client(name) => format!("client-{name}"),
        }
    }

    /// Returns the owner of a directory with this name.
    pub(crate) fn of_dir(name: &str) -> Option<Self> {
        let (kind, which) = name.split_once('-')?;
        match kind {
            "replica" => which.parse().ok().map(|id| Self::Replica(ReplicaId(id))),
            "client" if is_client_name(which) => Some(Self::Client(which.into())),
            _ => None,
        }
    }

    /// The DNS name in its certificate, which the peer expects.
    #[must_use]
    pub fn dns_name(&self) -> String {
        format!("{}.bftfs", self.dir())
    }

    fn usages(&self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            Self::Replica(_) => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Self::Client(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
        }
    }
}

/// A new Ed25519 key.
pub struct Key {
    seed: [u8; 32],
    pair: KeyPair,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "private half of {:?}", self.public())
    }
}

impl Key {
    /// Generates a key from the system's random numbers.
    ///
    /// # Errors
    /// If the system provides none.
    pub fn generate() -> Result<Self, CertsError> {
        Self::of(random()?)
    }

    /// Reads a private key.
    pub(crate) fn load(path: &Path) -> Result<Self, CertsError> {
        Self::of(parse_key(&files::read(path)?, path)?.1)
    }

    fn of(seed: [u8; 32]) -> Result<Self, CertsError> {
        let pair = KeyPair::from_pkcs8_pem_and_sign_algo(&pem(&seed), &PKCS_ED25519);
        let of = "a new key".into();
        let pair = pair.map_err(|error| CertsError::Certificate { of, error })?;
        Ok(Self { seed, pair })
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        Signer::from_seed(&self.seed).public()
    }

    /// The private key as PKCS#8 PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem(&self.seed)
    }

    pub(crate) fn sign(&self, text: &str) -> [u8; 64] {
        SigningKey::from_bytes(&self.seed).sign(text.as_bytes()).to_bytes()
    }

    /// A certificate of this key that is signed by itself, as PEM.
    pub(crate) fn certify(&self, subject: &Subject, period: Period) -> Result<String, CertsError> {
        let name = format!("bftfs {}", subject.dir());
        let signed = leaf_params(&name, subject, period).and_then(|it| it.self_signed(&self.pair));
        Ok(signed.map_err(|error| CertsError::Certificate { of: name, error })?.pem())
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        self.pair.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.pair.algorithm()
    }
}

/// The public key of an existing certificate. Only its owner has the private key.
struct Known(PublicKey);

impl PublicKeyData for Known {
    fn der_bytes(&self) -> &[u8] {
        &self.0.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// Encodes a private key as PKCS#8 version 1, the form that every library reads.
fn pem(seed: &[u8; 32]) -> String {
    let bytes = KeypairBytes { secret_key: *seed, public_key: None };
    bytes.to_pkcs8_pem(LineEnding::LF).expect("32 bytes have a PKCS#8 form").to_string()
}

/// A cluster's CA with its private key.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA and its files in `dir`.
    ///
    /// # Errors
    /// If there is one already, or it cannot be written.
    pub fn create(dir: &Path, cluster: &str) -> Result<Self, CertsError> {
        let (authority, certificate, key) = Self::generate(cluster)?;
        files::create(&dir.join(CA_KEY), &key, files::PRIVATE)?;
        files::create(&dir.join(CA_CERTIFICATE), &certificate, files::PUBLIC)?;
        Ok(authority)
    }

    /// Replaces the CA in `dir` with a new one. The certificate file keeps those of the old CA
    /// after the new one, so that both are trusted.
    ///
    /// # Errors
    /// If there is none, or the files cannot be written.
    pub(crate) fn replace(dir: &Path, cluster: &str) -> Result<(), CertsError> {
        let path = dir.join(CA_CERTIFICATE);
        let old = files::read(&path)?;
        let (_, certificate, key) = Self::generate(cluster)?;
        // After a crash here, the old key does not fit the new certificate, and `new-ca` has to be
        // repeated. No certificate was lost.
        files::replace(&path, &(certificate + &old), files::PUBLIC)?;
        files::replace(&dir.join(CA_KEY), &key, files::PRIVATE)
    }

    /// Ends the trust in all CAs in `dir` but the newest.
    ///
    /// # Errors
    /// If there is none, or the file cannot be written.
    pub(crate) fn keep_newest(dir: &Path) -> Result<(), CertsError> {
        let path = dir.join(CA_CERTIFICATE);
        let text = files::read(&path)?;
        let end = text.find(PEM_END).map_or(text.len(), |at| at + PEM_END.len());
        files::replace(&path, &format!("{}\n", &text[..end]), files::PUBLIC)
    }

    /// Returns a new CA, its certificate and its key.
    fn generate(cluster: &str) -> Result<(Self, String, String), CertsError> {
        let of = format!("the CA of {cluster}");
        let mut params = params(&format!("bftfs CA of {cluster}"));
        Period::days(DAYS_MAX)?.apply(&mut params);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = Key::generate()?;
        let certificate = params.self_signed(&key.pair);
        let certificate = certificate.map_err(|error| CertsError::Certificate { of, error })?;
        let (certificate, pem) = (certificate.pem(), key.pem());
        Ok((Self { issuer: Issuer::new(params, key.pair) }, certificate, pem))
    }

    /// Reads the CA of the cluster in `dir`.
    ///
    /// # Errors
    /// If its certificate or key cannot be read.
    pub fn load(dir: &Path, cluster: &str) -> Result<Self, CertsError> {
        let newest = &load_chain(&dir.join(CA_CERTIFICATE))?[0];
        let issuer = Issuer::from_ca_cert_der(newest, Key::load(&dir.join(CA_KEY))?.pair);
        let of = format!("the CA of {cluster}");
        Ok(Self { issuer: issuer.map_err(|error| CertsError::Certificate { of, error })? })
    }

    /// Signs a certificate for `subject` with the key `key`, as PEM.
    ///
    /// # Errors
    /// If the name cannot be encoded.
    pub fn issue(
        &self,
        cluster: &str,
        subject: &Subject,
        key: &impl PublicKeyData,
        period: Period,
    ) -> Result<String, CertsError> {
        let name = match subject {
            Subject::Replica(id) => format!("bftfs replica {id} of {cluster}"),
            Subject::Client(name) => format!("bftfs client {name} of {cluster}"),
        };
        let signed = leaf_params(&name, subject, period).and_then(|mut params| {
            params.use_authority_key_identifier_extension = true;
            params.signed_by(key, &self.issuer)
        });
        let certificate = signed.map_err(|error| CertsError::Certificate { of: name, error })?;
        Ok(certificate.pem())
    }

    /// Replaces the certificate of `subject` in `dir` with a new one for the same key.
    ///
    /// # Errors
    /// If there is none, or it cannot be written.
    pub fn renew(
        &self,
        dir: &Path,
        cluster: &str,
        subject: &Subject,
        period: Period,
    ) -> Result<(), CertsError> {
        let (path, _) = leaf_paths(dir, subject);
        let key = Known(Certificate::load(&path)?.key);
        let certificate = self.issue(cluster, subject, &key, period)?;
        files::replace(&path, &certificate, files::PUBLIC)
    }

    /// Creates the key and certificate of `subject` in `dir`.
    ///
    /// # Errors
    /// If the files exist already or cannot be written.
    pub fn make_leaf(
        &self,
        dir: &Path,
        cluster: &str,
        subject: &Subject,
        period: Period,
    ) -> Result<PublicKey, CertsError> {
        let key = Key::generate()?;
        let certificate = self.issue(cluster, subject, &key, period)?;
        let (certificate_path, key_path) = leaf_paths(dir, subject);
        files::make_dir(&dir.join(subject.dir()))?;
        files::create(&key_path, &key.pem(), files::PRIVATE)?;
        files::create(&certificate_path, &certificate, files::PUBLIC)?;
        Ok(key.public())
    }
}

/// The parameters of the certificate of a replica or client.
fn leaf_params(
    name: &str,
    subject: &Subject,
    period: Period,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(name);
    period.apply(&mut params);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = subject.usages();
    params.subject_alt_names = vec![rcgen::SanType::DnsName(subject.dns_name().try_into()?)];
    Ok(params)
}

/// Common parameters. They replace rcgen's defaults, which would be equal in all certificates.
fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.distinguished_name.push(DnType::OrganizationName, "bftfs");
    params
}

/// Reads 32 bytes of the system's random numbers.
pub(crate) fn random() -> Result<[u8; 32], CertsError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(CertsError::Random)?;
    Ok(bytes)
}
