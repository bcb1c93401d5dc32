//! The own certificate and the Ed25519 key that belongs to it.
//!
//! One key serves two purposes: it authenticates connections and signs messages that others
//! forward.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use ed25519_dalek::pkcs8::DecodePrivateKey as _;
use ed25519_dalek::{Signature, SigningKey, VerifyingKey};
use rustix::fs::fgetxattr;
use rustix::process::{getegid, getgroups};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::ParsedCertificate;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};
use x509_parser::time::ASN1Time;

use crate::cluster_file::{ClusterFile, unreadable};
use crate::input::read_text;
use crate::reread::Reread;

/// The bytes before the 32 bytes of an Ed25519 key in a certificate (RFC 8410 section 4).
const ED25519_SPKI_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// Permission bits that give others than the owner access to a private key.
const LAX_MODE: u32 = 0o077;
/// The one of them that lets the group read.
const GROUP_READS: u32 = 0o040;
/// The extended attribute of a file that has an access control list (acl(5)).
const ACL: &str = "system.posix_acl_access";
/// From 1970 to the end of 9999, which means no expiry (RFC 5280 section 4.1.2.5).
const ALWAYS: Validity = Validity { from: 0, to: 253_402_300_799 };
/// A certificate should be renewed when it has fewer days left.
pub const RENEWAL_DAYS: i64 = 30;

/// Why a certificate and key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read.
    #[error("cannot read {path}: {why}", path = path.display(), why = unreadable(error))]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        error: io::Error,
    },
    /// Others have access to the private key.
    #[error(
        "others have access to the private key {path} (mode {mode:03o}): run `chmod 600 {path}`. \
         Its group may read it only if root owns it, it has no ACL, and this process is in that \
         group",
        path = path.display()
    )]
    Mode {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file contains no certificate.
    #[error("{path} holds no certificate in PEM form", path = path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// The certificate cannot be parsed, or has another kind of key.
    #[error(
        "the certificate {path} is not an X.509 certificate of an Ed25519 key",
        path = path.display()
    )]
    BadCertificate {
        /// The file.
        path: PathBuf,
    },
    /// The file contains no private key.
    #[error("{path} holds no Ed25519 private key in PKCS#8 PEM form", path = path.display())]
    BadKey {
        /// The file.
        path: PathBuf,
    },
    /// Key and certificate do not belong together.
    #[error(
        "the private key {key} does not belong to the certificate {certificate}",
        key = key.display(), certificate = certificate.display()
    )]
    Mismatch {
        /// The key's file.
        key: PathBuf,
        /// The certificate's file.
        certificate: PathBuf,
    },
    /// The certificate is not valid at this time.
    #[error(
        "the certificate {path} is valid {validity}: renew it with `bftfs-certs renew`",
        path = path.display()
    )]
    OutOfDate {
        /// The file.
        path: PathBuf,
        /// Its validity period.
        validity: Validity,
    },
    /// The key does not belong to any member of this cluster.
    #[error(
        "the key of the certificate {certificate} is in no [[replica]] or [[client]] of {cluster}",
        certificate = certificate.display(), cluster = cluster.display()
    )]
    Stranger {
        /// The certificate's file.
        certificate: PathBuf,
        /// The cluster file.
        cluster: PathBuf,
    },
    /// An administrator gave the replica another key, or removed it.
    #[error(
        "replica {replica} was removed, or has another key now than that of {certificate}: if \
         there is a new key for this machine, put it in place of the old one and start the replica \
         again; otherwise disable the replica's service",
        certificate = certificate.display()
    )]
    Replaced {
        /// The certificate's file.
        certificate: PathBuf,
        /// The replica.
        replica: ReplicaId,
    },
    /// The key belongs to another member of this cluster.
    #[error(
        "the certificate {certificate} is that of {is}, not of {wanted}",
        certificate = certificate.display()
    )]
    Wrong {
        /// The certificate's file.
        certificate: PathBuf,
        /// The actual owner.
        is: Principal,
        /// The expected owner.
        wanted: String,
    },
    /// The file contains a private key in place of a certificate.
    #[error(
        "{path} is a private key, and no certificate. If it has left the machine that made it, \
         its owner needs a new one",
        path = path.display()
    )]
    Private {
        /// The file.
        path: PathBuf,
    },
}

/// The validity period of a certificate, in seconds since the epoch, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub from: i64,
    /// The last second.
    pub to: i64,
}

impl Validity {
    /// Whether `time` is within the period.
    #[must_use]
    pub fn contains(&self, time: SystemTime) -> bool {
        let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        i64::try_from(seconds).is_ok_and(|now| (self.from..=self.to).contains(&now))
    }
}

impl Validity {
    /// Returns the whole days from `time` to the end; negative after the end.
    #[must_use]
    pub fn days_left(&self, time: SystemTime) -> i64 {
        let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        self.to.saturating_sub(i64::try_from(seconds).unwrap_or(i64::MAX)).div_euclid(86_400)
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = |seconds| ASN1Time::from_timestamp(seconds).map_err(|_| fmt::Error);
        write!(f, "from {} to {}", date(self.from)?, date(self.to)?)
    }
}

/// A parsed leaf certificate that has not been verified.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// Its public key.
    pub key: PublicKey,
    /// Its validity period.
    pub validity: Validity,
    /// Its subject, for people.
    pub subject: String,
}

impl Certificate {
    /// Reads the first certificate in the PEM file at `path`.
    ///
    /// # Errors
    /// If the file cannot be read or contains no certificate of an Ed25519 key.
    pub fn load(path: &Path) -> Result<Self, IdentityError> {
        let chain = load_chain(path)?;
        let leaf = chain.first().and_then(Self::parse);
        leaf.ok_or_else(|| IdentityError::BadCertificate { path: path.into() })
    }

    /// Returns the chain in the file at `path` if it differs from `old`, has the same key, and is
    /// valid now.
    pub fn renewed(
        path: &Path,
        old: &[CertificateDer<'static>],
    ) -> Option<Vec<CertificateDer<'static>>> {
        let chain = load_chain(path).ok().filter(|chain| chain != old)?;
        let (new, old) = (Self::parse(chain.first()?)?, Self::parse(old.first()?)?);
        let fits = new.key == old.key && new.validity.contains(SystemTime::now());
        fits.then_some(chain)
    }

    /// `None` if it is no certificate, or has no Ed25519 key.
    #[must_use]
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, x509) = X509Certificate::from_der(der).ok()?;
        let dates = x509.validity();
        let validity =
            Validity { from: dates.not_before.timestamp(), to: dates.not_after.timestamp() };
        Some(Self { key: public_key(der)?, validity, subject: x509.subject().to_string() })
    }
}

/// Returns the whole days until the certificate in this file expires, if it can be read. While a
/// file hangs that was read before, what it had then counts.
#[must_use]
pub fn days_left(path: &Path) -> Option<i64> {
    static READS: Reread<Option<Validity>> = Reread::new();
    static KNOWN: Mutex<BTreeMap<PathBuf, Option<Validity>>> = Mutex::new(BTreeMap::new());
    let read = |path: &Path| Some(Certificate::load(path).ok()?.validity);
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let validity = match known.get(path) {
        Some(before) => READS.get(path, read).unwrap_or(*before),
        None => read(path),
    };
    known.insert(path.to_owned(), validity);
    Some(validity?.days_left(SystemTime::now()))
}

/// Returns the Ed25519 public key of a certificate, if it has one.
#[must_use]
pub fn public_key(der: &CertificateDer<'_>) -> Option<PublicKey> {
    let parsed = ParsedCertificate::try_from(der).ok()?;
    let spki = parsed.subject_public_key_info();
    let key = spki.as_ref().strip_prefix(&ED25519_SPKI_PREFIX)?;
    Some(PublicKey(key.try_into().ok()?))
}

/// Whether the first certificate in a PEM file is signed by this key.
///
/// # Errors
/// If the file cannot be read or contains no certificate.
pub fn is_signed_by(path: &Path, key: &PublicKey) -> Result<bool, IdentityError> {
    let chain = load_chain(path)?;
    let verify = || {
        let (_, x509) = X509Certificate::from_der(chain.first()?).ok()?;
        let signature = Signature::from_slice(&x509.signature_value.data).ok()?;
        let key = VerifyingKey::from_bytes(&key.0).ok()?;
        key.verify_strict(x509.tbs_certificate.as_ref(), &signature).ok()
    };
    Ok(verify().is_some())
}

/// Returns the DNS names of the first certificate in a PEM file, such as `replica-1.bftfs`.
///
/// # Errors
/// If the file cannot be read or contains no certificate.
pub fn dns_names(path: &Path) -> Result<Vec<String>, IdentityError> {
    Ok(load_chain(path)?.first().and_then(names).unwrap_or_default())
}

fn names(der: &CertificateDer<'_>) -> Option<Vec<String>> {
    let (_, x509) = X509Certificate::from_der(der).ok()?;
    let names = x509.subject_alternative_name().ok()??;
    let dns = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    Some(names.value.general_names.iter().filter_map(dns).collect())
}

/// Returns the replica that a certificate names.
pub fn replica_named(der: &CertificateDer<'_>) -> Option<ReplicaId> {
    let named = names(der)?.iter().find_map(|name| {
        name.strip_prefix("replica-")?.strip_suffix(".bftfs")?.parse().ok().map(ReplicaId)
    });
    named.filter(|id| (id.0 as usize) < REPLICAS_MAX)
}

fn is_self_issued(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, x509)| x509.issuer() == x509.subject())
}

/// A certificate with its private key.
pub struct Identity {
    path: PathBuf,
    /// The dates of a self-signed certificate that was not valid when it was read.
    out_of_date: Option<Validity>,
    /// The own certificate, and those that follow it in its file.
    pub chain: Vec<CertificateDer<'static>>,
    key: PrivatePkcs8KeyDer<'static>,
    signer: Signer,
    reset_key: [u8; 32],
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "identity of {}", self.path.display())
    }
}

impl Identity {
    /// Reads a certificate and its key, both PEM. The dates of a self-signed certificate are left
    /// to the links, since they do not count in a joint cluster.
    ///
    /// # Errors
    /// If one cannot be read or parsed, others have access to the key, the two do not belong
    /// together, or the certificate of a CA is not valid now.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let leaf = Certificate::load(certificate)?;
        let chain = load_chain(certificate)?;
        let out_of_date = Some(leaf.validity).filter(|dates| !dates.contains(SystemTime::now()));
        if out_of_date.is_some() && !is_self_issued(&chain[0]) {
            let path = certificate.into();
            return Err(IdentityError::OutOfDate { path, validity: leaf.validity });
        }
        let (der, seed) = load_key(key)?;
        let signer = Signer::from_seed(&seed);
        if signer.public() != leaf.key {
            let (key, certificate) = (key.into(), certificate.into());
            return Err(IdentityError::Mismatch { key, certificate });
        }
        Ok(Self {
            path: certificate.into(),
            out_of_date,
            chain,
            key: der,
            signer,
            reset_key: blake3::derive_key("bftfs/1 stateless reset", &seed),
        })
    }

    /// Returns the path of the certificate.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the whole days until the certificate that is in the file now expires, if it can be
    /// read.
    #[must_use]
    pub fn days_left(&self) -> Option<i64> {
        days_left(&self.path)
    }

    /// The same for the certificate that is presented. In a joint cluster it ends in 9999.
    #[must_use]
    pub fn presented_days(&self, is_joint: bool) -> Option<i64> {
        if is_joint { Some(ALWAYS.days_left(SystemTime::now())) } else { self.days_left() }
    }

    /// Checks the dates that `load` has let pass.
    pub fn require_valid(&self) -> Result<(), IdentityError> {
        let error = |validity| Err(IdentityError::OutOfDate { path: self.path.clone(), validity });
        self.out_of_date.map_or(Ok(()), error)
    }

    /// Signs a certificate with the same key and DNS names that is valid by every clock. Replicas
    /// warn of the dates that they are shown, which do not count in a joint cluster.
    pub fn lasting(&self) -> Result<CertificateDer<'static>, rcgen::Error> {
        let mut params = rcgen::CertificateParams::new(names(&self.chain[0]).unwrap_or_default())?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "bftfs member");
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = params.not_before + Duration::from_secs(ALWAYS.to.unsigned_abs());
        Ok(params.self_signed(&rcgen::KeyPair::try_from(&self.key)?)?.into())
    }

    /// The key, for TLS.
    #[must_use]
    pub fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.key.clone_key())
    }

    /// Returns the key for signing.
    #[must_use]
    pub fn signer(&self) -> Signer {
        self.signer.clone()
    }

    /// Returns a secret that survives restarts, so that peers of the previous process can be told
    /// that their connection is gone (RFC 9000 section 10.3).
    pub fn reset_key(&self) -> [u8; 32] {
        self.reset_key
    }

    /// Returns the member of `cluster` that has this key.
    ///
    /// # Errors
    /// If the cluster file does not pin the key, or another one instead of it.
    pub fn principal(&self, cluster: &ClusterFile) -> Result<Principal, IdentityError> {
        let key = self.signer.public();
        if let Some(principal) = cluster.principal(&key) {
            return Ok(principal);
        }
        Err(match cluster.members.owner_of_former(&key) {
            Some(replica) => self.replaced(replica),
            None => IdentityError::Stranger {
                certificate: self.path.clone(),
                cluster: cluster.path.clone(),
            },
        })
    }

    /// The error of a replica that has another key now, or was removed.
    #[must_use]
    pub fn replaced(&self, replica: ReplicaId) -> IdentityError {
        IdentityError::Replaced { certificate: self.path.clone(), replica }
    }

    /// Checks that this is replica `id` of `cluster`.
    ///
    /// # Errors
    /// If it is another member or none.
    pub fn require_replica(
        &self,
        cluster: &ClusterFile,
        id: ReplicaId,
    ) -> Result<(), IdentityError> {
        match self.principal(cluster)? {
            Principal::Replica(is) if is == id => Ok(()),
            is => Err(self.wrong(is, format!("replica {id}"))),
        }
    }

    /// Returns which replica of `cluster` this is.
    ///
    /// # Errors
    /// If it is a client or not a member.
    pub fn replica(&self, cluster: &ClusterFile) -> Result<ReplicaId, IdentityError> {
        match self.principal(cluster)? {
            Principal::Replica(id) => Ok(id),
            is @ Principal::Client(_) => Err(self.wrong(is, "a replica".into())),
        }
    }

    /// Returns which client of `cluster` this is.
    ///
    /// # Errors
    /// If it is a replica or not a member.
    pub fn require_client(&self, cluster: &ClusterFile) -> Result<ClientId, IdentityError> {
        match self.principal(cluster)? {
            Principal::Client(id) => Ok(id),
            is @ Principal::Replica(_) => Err(self.wrong(is, "a client".into())),
        }
    }

    fn wrong(&self, is: Principal, wanted: String) -> IdentityError {
        IdentityError::Wrong { certificate: self.path.clone(), is, wanted }
    }
}

/// Reads all certificates in a PEM file.
///
/// # Errors
/// If it cannot be read or has none.
pub fn load_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let read = |error| IdentityError::Read { path: path.into(), error };
    let text = File::open(path).and_then(read_text).map_err(read)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ if PrivateKeyDer::from_pem_slice(text.as_bytes()).is_ok() => {
            Err(IdentityError::Private { path: path.into() })
        }
        _ => Err(IdentityError::NoCertificate { path: path.into() }),
    }
}

fn load_key(path: &Path) -> Result<(PrivatePkcs8KeyDer<'static>, [u8; 32]), IdentityError> {
    let read = |error| IdentityError::Read { path: path.into(), error };
    let file = File::open(path).map_err(read)?;
    let found = file.metadata().map_err(read)?;
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    // Kubernetes gives a Secret to a user other than root in this way.
    let is_granted = found.uid() == 0 && groups.any(|group| group.as_raw() == found.gid());
    // With an ACL, the bits of the group also stand for the users whom that names.
    let is_granted = is_granted && fgetxattr(&file, ACL, &mut [0_u8; 0]).is_err();
    let (mode, allowed) = (found.mode() & 0o777, if is_granted { GROUP_READS } else { 0 });
    if mode & LAX_MODE & !allowed != 0 {
        return Err(IdentityError::Mode { path: path.into(), mode });
    }
    parse_key(&read_text(file).map_err(read)?, path)
}

/// Parses the text of the private key at `path`. Returns its DER form and its seed.
///
/// # Errors
/// If it has no Ed25519 key in PKCS#8 PEM form. No error quotes the text.
pub fn parse_key(
    text: &str,
    path: &Path,
) -> Result<(PrivatePkcs8KeyDer<'static>, [u8; 32]), IdentityError> {
    let der = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).ok();
    let key = der.and_then(|der| {
        let key = SigningKey::from_pkcs8_der(der.secret_pkcs8_der()).ok()?;
        Some((der, key.to_bytes()))
    });
    key.ok_or_else(|| IdentityError::BadKey { path: path.into() })
}
