//! The dates of certificates in a joint cluster, on clocks that no handshake in a test has.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bftfs_certs::joint::{Founding, found, make_member};

use super::*;

const NAME: &str = "replica-0.bftfs";

/// Founds a cluster, and returns the file of replica 0, whose directory is `all/0`.
fn founded(all: &Path) -> ClusterFile {
    let member = |id: u16| {
        let address = SocketAddr::from(([127, 0, 0, 1], 4800 + id));
        make_member(&all.join(id.to_string()), &format!("of-{id}"), &address.into(), None, 1)
    };
    let members: Vec<PathBuf> = (0..4).map(|id| member(id).unwrap()).collect();
    found(&all.join("0"), &Founding::named("joint"), &members, 1).unwrap();
    ClusterFile::load(&all.join("0/cluster.toml")).unwrap()
}

/// Replaces a certificate of founder 0 with one that is valid in this year only.
fn redate(all: &Path, kind: &str, year: i32) -> (CertificateDer<'static>, Identity) {
    let [certificate, key] = ["crt", "key"].map(|end| all.join(format!("0/{kind}.{end}")));
    let pair = rcgen::KeyPair::from_pem(&fs::read_to_string(&key).unwrap()).unwrap();
    let names = bftfs_config::identity::dns_names(&certificate).unwrap();
    let mut params = rcgen::CertificateParams::new(names).unwrap();
    params.not_before = rcgen::date_time_ymd(year, 1, 1);
    params.not_after = rcgen::date_time_ymd(year, 12, 31);
    let signed = params.self_signed(&pair).unwrap();
    fs::write(&certificate, signed.pem()).unwrap();
    (signed.into(), Identity::load(&certificate, &key).unwrap())
}

#[test]
fn what_is_presented_never_expires_whatever_the_file_says() {
    let all = tempfile::tempdir().unwrap();
    let file = founded(all.path());
    for year in [2001, 2300] {
        let (_, identity) = redate(all.path(), "replica", year);
        assert!(identity.presented_days(true) > Some(2_000_000));
        let presented = Presented::new(&identity, true, &provider());
        // A file that is valid now would expire again.
        bftfs_certs::joint::renew(&all.path().join("0"), 1).unwrap();
        let shown = rustls::client::ResolvesClientCert::resolve(&*presented.unwrap(), &[], &[]);
        let leaf = &shown.unwrap().cert[0];
        assert_eq!(bftfs_config::identity::public_key(leaf), Some(file.replicas[0].key));
        let dates = bftfs_config::identity::Certificate::parse(leaf).unwrap().validity;
        assert!(dates.from == 0 && dates.days_left(SystemTime::now()) > 2_000_000);
    }
}

#[test]
fn the_dates_of_a_peer_do_not_count_and_its_key_does() {
    let (all, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (file, _) = (founded(all.path()), founded(other.path()));
    let trust = Trust::new(&file, Arc::new(Members::new(&file)), Arc::default(), Vec::new());
    let Trust { roots, members, counters, .. } = trust.unwrap();
    let (me, name, now) = (ReplicaId(0), NAME.try_into().unwrap(), UnixTime::now());
    let acceptor =
        AcceptorsVerifier { roots: roots.clone(), me, members: members.clone(), counters };
    let dialer = DialersVerifier { roots, target: me, members, counters: Arc::default() };
    for year in [2001, 2300] {
        let leaf = |all: &tempfile::TempDir, kind| redate(all.path(), kind, year).0;
        dialer.verify_server_cert(&leaf(&all, "replica"), &[], &name, &[], now).unwrap();
        acceptor.verify_client_cert(&leaf(&all, "client"), &[], now).unwrap();
        let refused = acceptor.verify_client_cert(&leaf(&other, "client"), &[], now).unwrap_err();
        assert!(refused.to_string().contains("Stranger"), "{refused}");
    }
}
