//! The dates of certificates in a joint cluster, on clocks that no handshake in a test has.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bftfs_certs::joint::{Founding, found, make_member};
use rustls::client::WebPkiServerVerifier;
use rustls::server::WebPkiClientVerifier;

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

/// Whether a dialler and an acceptor of 0.4.0 take a certificate at this time.
fn released_accept(leaf: &CertificateDer<'static>, now: UnixTime) -> [bool; 2] {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(leaf.clone()).unwrap();
    let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
    let dialer = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
    let acceptor = WebPkiClientVerifier::builder_with_provider(roots, provider);
    let name = NAME.try_into().unwrap();
    [
        dialer.build().unwrap().verify_server_cert(leaf, &[], &name, &[], now).is_ok(),
        acceptor.build().unwrap().verify_client_cert(leaf, &[], now).is_ok(),
    ]
}

#[test]
fn released_peers_accept_what_is_presented_whatever_the_file_and_their_clocks_say() {
    let all = tempfile::tempdir().unwrap();
    let file = founded(all.path());
    for year in [2001, 2300] {
        let (in_file, identity) = redate(all.path(), "replica", year);
        assert_eq!(released_accept(&in_file, UnixTime::now()), [false; 2]);
        assert!(identity.presented_days(true) > Some(2_000_000));
        let presented = Presented::new(&identity, true, &provider());
        // A file that is valid now would expire again.
        bftfs_certs::joint::renew(&all.path().join("0"), 1).unwrap();
        let shown = rustls::client::ResolvesClientCert::resolve(&*presented.unwrap(), &[], &[]);
        let leaf = &shown.unwrap().cert[0];
        assert_eq!(bftfs_config::identity::public_key(leaf), Some(file.replicas[0].key));
        for years in [0, 30, 57, 65, 500] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(years * 366 * 86_400));
            assert_eq!(released_accept(leaf, now), [true; 2], "{years} years after 1970");
        }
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
