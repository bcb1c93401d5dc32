use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;

use bftfs_config::Identity;
use bftfs_config::identity::{Certificate, IdentityError};
use bftfs_proto::Digest;
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::{ClientId, Principal};

use super::*;

fn plan(dir: &Path) -> ClusterPlan {
    ClusterPlan { clients: vec!["alice".into(), "bob".into()], ..ClusterPlan::development(dir) }
}

fn load(dir: &Path, subject: &Subject) -> Identity {
    let (certificate, key) = leaf_paths(dir, subject);
    Identity::load(&certificate, &key).unwrap()
}

#[test]
fn every_member_of_a_new_cluster_has_its_identity() {
    let dir = tempfile::tempdir().unwrap();
    let made = init(&plan(dir.path())).unwrap();
    let file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
    assert_eq!(file, made);
    for id in 0..4 {
        let identity = load(dir.path(), &Subject::Replica(ReplicaId(id)));
        assert!(identity.require_replica(&file, ReplicaId(id)).is_ok());
        let wrong = identity.require_replica(&file, ReplicaId(id + 1)).unwrap_err();
        assert!(matches!(wrong, IdentityError::Wrong { .. }), "{wrong}");
        assert!(matches!(identity.require_client(&file), Err(IdentityError::Wrong { .. })));
    }
    let alice = load(dir.path(), &Subject::Client("alice".into()));
    assert_eq!(alice.require_client(&file).unwrap(), ClientId(1));
    assert_eq!(alice.principal(&file).unwrap(), Principal::Client(ClientId(1)));
}

#[test]
fn an_additional_replica_has_a_cluster_file_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let made = init(&plan(dir.path())).unwrap();
    let address = "192.0.2.4:4800".parse().ok();
    let (next, later) = (ReplicaId(4), ReplicaId(5));
    assert!(matches!(
        replace_replica(dir.path(), later, address, 365),
        Err(CertsError::NoReplica(id)) if id == later
    ));
    assert!(matches!(
        replace_replica(dir.path(), next, None, 365),
        Err(CertsError::NoAddress(id)) if id == next
    ));
    replace_replica(dir.path(), next, address, 365).unwrap();
    let own = ClusterFile::load(&cluster_path(&dir.path().join("replica-4"))).unwrap();
    assert!(own.joins && own.replicas[..4] == made.replicas);
    assert!(load(dir.path(), &Subject::Replica(next)).require_replica(&own, next).is_ok());
    let file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
    assert_eq!(file, made, "the others do not know it yet");
}

#[test]
fn names_and_validity_are_explicit_and_distinct() {
    let dir = tempfile::tempdir().unwrap();
    init(&plan(dir.path())).unwrap();
    let mut subjects = std::collections::BTreeSet::new();
    let leaves = ["replica-0/replica", "replica-3/replica", "client-bob/client", "ca"];
    for name in leaves {
        let leaf = Certificate::load(&dir.path().join(name).with_extension("crt")).unwrap();
        assert!(leaf.subject.contains("of dev"), "{}", leaf.subject);
        assert!(subjects.insert(leaf.subject));
        let days = (leaf.validity.to - leaf.validity.from) / 86_400;
        assert_eq!(days, i64::from(DAYS_MAX));
    }
}

#[test]
fn private_keys_are_private() {
    let dir = tempfile::tempdir().unwrap();
    init(&plan(dir.path())).unwrap();
    for name in ["ca.key", "replica-0/replica.key", "client-alice/client.key"] {
        let mode = std::fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    let key = dir.path().join("replica-0/replica.key");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o660)).unwrap();
    let error = Identity::load(&key.with_extension("crt"), &key).unwrap_err();
    assert!(matches!(error, IdentityError::Mode { mode: 0o660, .. }), "{error}");
}

#[test]
fn nothing_is_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let made = init(&plan(dir.path())).unwrap();
    assert!(matches!(init(&plan(dir.path())), Err(CertsError::Exists(_))));
    assert_eq!(ClusterFile::load(&cluster_path(dir.path())).unwrap(), made);
    std::fs::remove_file(cluster_path(dir.path())).unwrap();
    assert!(
        matches!(init(&plan(dir.path())), Err(CertsError::Exists(path)) if path.ends_with("ca.key"))
    );
}

#[test]
fn a_new_key_is_not_written_into_a_comment_that_quotes_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let before = init(&plan(dir.path())).unwrap();
    let old = before.clients[&ClientId(1)].key;
    let text = format!("# Alice has {}\r\n{}", Digest(old.0), before.to_toml());
    std::fs::write(&before.path, text).unwrap();
    replace_key(dir.path(), "alice", 3).unwrap();
    assert!(!ClusterFile::load(&before.path).unwrap().knows(&old));
}

#[test]
fn a_new_cluster_begins_at_the_newest_level_unless_told_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    let levels = || {
        let text = std::fs::read_to_string(cluster_path(dir.path())).unwrap();
        text.lines().filter(|line| line.starts_with("level")).collect::<String>()
    };
    let newest = (LEVEL, format!("level = {LEVEL}"));
    assert_eq!((init(&plan(dir.path())).unwrap().level(), levels()), newest);
}

#[test]
fn certificates_are_renewed_for_the_same_keys() {
    let dir = tempfile::tempdir().unwrap();
    init(&ClusterPlan { days: 3, ..plan(dir.path()) }).unwrap();
    make_client(dir.path(), "carol", 3).unwrap();
    let all = subjects(dir.path()).unwrap();
    let names: Vec<String> = all.iter().map(Subject::dir).collect();
    let clients = ["client-admin", "client-alice", "client-bob", "client-carol"];
    let replicas = ["replica-0", "replica-1", "replica-2", "replica-3"];
    assert_eq!(names, [clients, replicas].concat());
    // The private key may be on another machine only.
    std::fs::remove_file(leaf_paths(dir.path(), &all[4]).1).unwrap();
    let before: Vec<_> =
        all.iter().map(|one| Certificate::load(&leaf_paths(dir.path(), one).0).unwrap()).collect();
    renew(dir.path(), &all, 500).unwrap();
    for (subject, old) in all.iter().zip(before) {
        let new = Certificate::load(&leaf_paths(dir.path(), subject).0).unwrap();
        assert_eq!((new.key, &new.subject), (old.key, &old.subject));
        assert_eq!((new.validity.to - old.validity.to) / 86_400, 497);
    }
    let file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
    load(dir.path(), &Subject::Replica(ReplicaId(3))).require_replica(&file, ReplicaId(3)).unwrap();
}

#[test]
fn a_client_gets_a_new_key_and_the_old_one_is_preserved() {
    let dir = tempfile::tempdir().unwrap();
    let before = init(&plan(dir.path())).unwrap();
    make_client(dir.path(), "carol", 3).unwrap();
    let alice = Subject::Client("alice".into());
    let old = load(dir.path(), &alice);
    assert!(replace_key(dir.path(), "alice", 3).unwrap());
    assert!(!replace_key(dir.path(), "carol", 3).unwrap(), "no cluster file names her");
    assert!(replace_key(dir.path(), "alice", 3).unwrap());
    let file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
    assert_eq!(load(dir.path(), &alice).require_client(&file).unwrap(), ClientId(1));
    assert!(matches!(old.require_client(&file), Err(IdentityError::Stranger { .. })));
    assert_eq!((&file.id, &file.replicas), (&before.id, &before.replicas));
    for aside in ["client-alice.old", "client-alice.old1", "client-carol.old"] {
        assert!(dir.path().join(aside).join("client.key").exists(), "{aside}");
    }
    assert!(replace_key(dir.path(), "nobody", 3).is_err());
}

#[test]
fn the_keys_of_a_replica_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    init(&plan(dir.path())).unwrap();
    let own = dir.path().join("replica-2");
    std::fs::write(own.join("notes"), "kept").unwrap();
    for _ in 0..2 {
        replace_replica(dir.path(), ReplicaId(2), None, 30).unwrap();
    }
    forget_keys(dir.path(), ReplicaId(2)).unwrap();
    assert!(own.join("replica.crt").exists() && !own.join("replica.key").exists());
    assert_eq!(files::names(&own.with_extension("old")).unwrap(), ["notes"]);
    assert!(!own.with_extension("old1").exists(), "nothing else was in it");
    load(dir.path(), &Subject::Replica(ReplicaId(1)));
}

#[test]
fn a_client_can_be_created_outside_the_cluster_file() {
    let dir = tempfile::tempdir().unwrap();
    let before = init(&plan(dir.path())).unwrap();
    make_client(dir.path(), "carol", 30).unwrap();
    assert_eq!(ClusterFile::load(&cluster_path(dir.path())).unwrap(), before);
    let carol = load(dir.path(), &Subject::Client("carol".into()));
    assert!(matches!(carol.require_client(&before), Err(IdentityError::Stranger { .. })));
    let twice = make_client(dir.path(), "alice", 30).unwrap_err();
    assert!(matches!(twice, CertsError::ClientExists(_)), "{twice}");
}

#[test]
fn a_new_ca_signs_from_now_on_and_every_member_gets_it() {
    let dir = tempfile::tempdir().unwrap();
    init(&plan(dir.path())).unwrap();
    make_client(dir.path(), "carol", 30).unwrap();
    let ca = |own: &str| files::read(&dir.path().join(own).join("ca.crt")).unwrap();
    let old = ca("");
    new_ca(dir.path()).unwrap();
    let both = ca("");
    assert!(both.ends_with(&old) && both.len() > old.len());
    assert_eq!(["replica-2", "client-bob", "client-carol"].map(ca), [&both; 3].map(Clone::clone));
    let alice = Subject::Client("alice".into());
    renew(dir.path(), std::slice::from_ref(&alice), 30).unwrap();
    load(dir.path(), &alice);
    finish_new_ca(dir.path()).unwrap();
    let new = ca("client-bob");
    assert_eq!(both, new.clone() + &old);
    assert_eq!(new.matches("BEGIN").count(), 1);
    finish_new_ca(dir.path()).unwrap();
    assert_eq!(ca(""), new, "nothing is left to do");
    let mode = std::fs::metadata(dir.path().join("ca.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn foreign_keys_and_expired_certificates_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    init(&plan(dir.path())).unwrap();
    let (certificate, _) = leaf_paths(dir.path(), &Subject::Replica(ReplicaId(0)));
    let (_, key) = leaf_paths(dir.path(), &Subject::Replica(ReplicaId(1)));
    let error = Identity::load(&certificate, &key).unwrap_err();
    assert!(matches!(error, IdentityError::Mismatch { .. }), "{error}");

    let authority = Authority::load(dir.path(), "dev").unwrap();
    let period = Period { from: UNIX_EPOCH, to: SystemTime::now() - Duration::from_secs(60) };
    authority.make_leaf(dir.path(), "dev", &Subject::Client("old".into()), period).unwrap();
    let (certificate, key) = leaf_paths(dir.path(), &Subject::Client("old".into()));
    let error = Identity::load(&certificate, &key).unwrap_err();
    assert!(matches!(error, IdentityError::OutOfDate { .. }), "{error}");
}

#[test]
fn the_directory_of_a_member_is_all_that_it_needs() {
    let dir = tempfile::tempdir().unwrap();
    let hosts: Vec<IpAddr> = (1..5).map(|host| IpAddr::from([10, 0, 0, host])).collect();
    let made = init(&ClusterPlan { hosts, ..plan(dir.path()) }).unwrap();
    let addresses: Vec<String> = made.replicas.iter().map(|r| r.address.to_string()).collect();
    assert_eq!(addresses, ["10.0.0.1:4800", "10.0.0.2:4800", "10.0.0.3:4800", "10.0.0.4:4800"]);
    for subject in subjects(dir.path()).unwrap() {
        let own = dir.path().join(subject.dir());
        let file = ClusterFile::load(&cluster_path(&own)).unwrap();
        assert_eq!((file.id, file.clients.len()), (made.id, 3), "{subject:?}");
        assert!(own.join("ca.crt").exists());
        load(dir.path(), &subject).principal(&file).unwrap();
    }
}

#[test]
fn wrong_plans_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan(&dir.path().join("new"));
    let name = ClusterPlan { clients: vec!["../x".into()], ..plan.clone() };
    assert!(matches!(init(&name), Err(CertsError::Name(_))));
    let twice = ClusterPlan { clients: vec!["a".into(), "a".into()], ..plan.clone() };
    assert!(matches!(init(&twice), Err(CertsError::ClientExists(_))));
    assert!(matches!(
        init(&ClusterPlan { replicas: 0, ..plan.clone() }),
        Err(CertsError::Replicas(0))
    ));
    assert!(matches!(init(&ClusterPlan { days: 0, ..plan.clone() }), Err(CertsError::Days(0))));
    assert!(matches!(
        init(&ClusterPlan { port: 65_533, ..plan.clone() }),
        Err(CertsError::Ports { .. })
    ));
    let hosts = vec![IpAddr::from([10, 0, 0, 1]); 3];
    assert!(matches!(
        init(&ClusterPlan { hosts, ..plan.clone() }),
        Err(CertsError::Hosts { replicas: 4, hosts: 3 })
    ));
    let nothing = ClusterPlan { capacity_bytes: 0, ..plan.clone() };
    assert!(matches!(init(&nothing), Err(CertsError::Capacity)));
    assert!(!plan.dir.exists());
}
