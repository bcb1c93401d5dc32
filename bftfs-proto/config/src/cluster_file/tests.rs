use bftfs_proto::auth::Signer;
use bftfs_proto::members::{Change, Former};
use bftfs_proto::types::Seq;

use super::*;

fn key(seed: u8) -> PublicKey {
    Signer::from_seed(&[seed; 32]).public()
}

fn cluster(n: u8) -> ClusterFile {
    let replica = |id: u8| ReplicaMember {
        address: SocketAddr::from(([127, 0, 0, 1], 4800 + u16::from(id))),
        key: key(id),
    };
    let client =
        |name: &str, seed| ClientMember { name: name.into(), key: key(seed), admin: seed == 102 };
    ClusterFile {
        path: "dir/cluster.toml".into(),
        name: "dev".into(),
        id: Digest([7; 32]),
        durability: Durability::Sync,
        ca: "ca.crt".into(),
        capacity_bytes: 1 << 40,
        memory_bytes: Some(1 << 30),
        capacity_inodes: 1 << 24,
        replicas: (0..n).map(replica).collect(),
        joins: false,
        replaces: BTreeMap::new(),
        members: Members::default(),
        clients: [(ClientId(1), client("alice", 101)), (ClientId(2), client("bob", 102))].into(),
    }
}

fn problems(text: &str) -> Vec<Problem> {
    match ClusterFile::parse(text, Path::new("cluster.toml")) {
        Err(ClusterFileError::Rules { problems, .. }) => problems,
        other => panic!("expected broken rules, got {other:?}"),
    }
}

#[test]
fn a_written_file_is_read_back() {
    for n in [1, 4, 7] {
        let file = cluster(n);
        let parsed = ClusterFile::parse(&file.to_toml(), &file.path).unwrap();
        assert_eq!(parsed, file);
        assert_eq!(parsed.administrators(), [ClientId(2)]);
        assert_eq!(parsed.cluster().n(), usize::from(n));
        assert_eq!(parsed.ca_path(), Path::new("dir/ca.crt"));
    }
}

#[test]
fn the_level_is_the_one_that_the_id_tells() {
    assert!(!cluster(4).to_toml().contains("level"), "programs of level 1 read this file");
    let file = ClusterFile { id: bftfs_proto::level::cluster_id([7; 32], 2), ..cluster(4) };
    let text = file.to_toml();
    for text in [text.clone(), text.replace("\nlevel = 2\n", "\n")] {
        assert_eq!(ClusterFile::parse(&text, &file.path).unwrap().level(), 2);
    }
    let edited = text.replace("\nlevel = 2\n", "\nlevel = 1\n");
    assert_eq!(problems(&edited), [Problem::Level { said: 1, first: 2 }]);
    let added = format!("level = 2\n{}", cluster(4).to_toml());
    assert_eq!(problems(&added), [Problem::Level { said: 2, first: 1 }]);
}

#[test]
fn the_file_follows_replicas_that_come_and_go() {
    let read = |file: &ClusterFile| ClusterFile::parse(&file.to_toml(), &file.path).unwrap();
    let (mut file, new) = (cluster(4), cluster(5).replicas[4]);
    // The file of the new replica lists it before it is a member.
    let mut own = ClusterFile { joins: true, ..cluster(5) };
    assert_eq!(read(&own), own);
    assert_eq!((own.count(), own.cluster().n()), (4, 4));
    assert_eq!(own.principal(&new.key), Some(Principal::Replica(ReplicaId(4))));

    let mut members = Members::default();
    let mut change = |former, key, until| {
        let (replica, former) = (ReplicaId(4), Former { key: former, until: Seq(until) });
        members.change(&Change { replica, key, address: new.address, former });
        members.clone()
    };
    let added = change(None, Some(new.key), 9);
    for file in [&mut own, &mut file] {
        file.follow(&added);
        assert_eq!(read(file), *file);
        assert_eq!((file.count(), file.cluster().n(), file.joins), (5, 5, false));
    }
    assert_eq!(own.replicas, file.replicas);
    assert_eq!(file.members.founders(file.count()), 4);

    assert_eq!(file.follow(&change(Some(new.key), None, 999)), [ReplicaId(4)]);
    assert_eq!(read(&file), file);
    assert_eq!((&file.replicas, file.cluster().n()), (&cluster(4).replicas, 4));
    assert_eq!(file.members.owner_of_former(&new.key), Some(ReplicaId(4)));
    let early = file.to_toml().replacen("id = 2\n", "id = 2\njoins = true\n", 1);
    assert_eq!(problems(&early), [Problem::Joins(2)]);
}

#[test]
fn the_file_of_a_new_machine_has_both_keys() {
    let (mut file, mut members) = (cluster(4), Members::default());
    // It is replaced twice.
    for (old, new) in [(2, 12), (12, 22)].map(|(old, new)| (key(old), key(new))) {
        let mut own = file.clone();
        (own.replicas[2].key, own.replaces) = (new, [(ReplicaId(2), old)].into());
        let mut own = ClusterFile::parse(&own.to_toml(), &own.path).unwrap();
        assert_eq!(own.members, members);
        assert_eq!(own.cluster().replicas[2], old, "the others do not know the new one yet");
        assert_eq!(own.principal(&new), Some(Principal::Replica(ReplicaId(2))));
        let (replica, address) = (ReplicaId(2), file.replicas[2].address);
        let former = Former { key: Some(old), until: Seq(9 + 1000 * members.generation) };
        members.change(&Change { replica, key: Some(new), address, former });
        assert_eq!(own.follow(&members), [], "its entry is the same");
        assert_eq!((own.cluster().replicas[2], own.replaces.len()), (new, 0));
        file.follow(&members);
        assert_eq!(own, file);
    }
    let text = file.to_toml();
    let at = text.find("history").expect("it is there");
    let without = [&text[..at], &text[at + text[at..].find('\n').unwrap() + 1..]].concat();
    assert_eq!(problems(&without), [Problem::Generation]);
}

#[test]
fn a_new_key_keeps_waiting_while_another_replica_changes() {
    let (mut file, mut members) = (cluster(4), Members::default());
    let mut change = |file: &mut ClusterFile, id: u8, until| {
        let (replica, address) = (ReplicaId(id.into()), file.replicas[usize::from(id)].address);
        let former = Former { key: Some(key(id)), until: Seq(until) };
        members.change(&Change { replica, key: Some(key(10 + id)), address, former });
        file.follow(&members)
    };
    change(&mut file, 2, 9);
    (file.replicas[2].key, file.replaces) = (key(22), [(ReplicaId(2), key(12))].into());
    assert_eq!(change(&mut file, 1, 999), [ReplicaId(1)]);
    assert_eq!((file.replicas[2].key, file.cluster().replicas[2]), (key(22), key(12)));
}

#[test]
fn a_replica_keeps_waiting_to_join_under_an_id_that_was_removed() {
    let (mut file, mut members) = (cluster(4), Members::default());
    let new = cluster(5).replicas[4];
    let mut change = |file: &mut ClusterFile, id, former: Option<u8>, next: Option<u8>| {
        let former = Former { key: former.map(key), until: Seq(9 + 1000 * members.generation) };
        let (replica, address) = (ReplicaId(id), new.address);
        members.change(&Change { replica, key: next.map(key), address, former });
        file.follow(&members)
    };
    change(&mut file, 4, None, Some(14));
    change(&mut file, 4, Some(14), None);
    file.replicas.push(new);
    file.joins = true;
    assert_eq!(change(&mut file, 1, Some(1), Some(11)), [ReplicaId(1)]);
    assert_eq!((file.replicas.get(4), file.joins), (Some(&new), true));
}

#[test]
fn only_a_joint_cluster_has_no_ca() {
    let id = bftfs_proto::level::joint_id_at_level(Digest([7; 32]), 2);
    let file = ClusterFile { id, ca: PathBuf::new(), ..cluster(4) };
    assert_eq!(ClusterFile::parse(&file.to_toml(), &file.path).unwrap(), file);
    let ca = "ca = \"ca.crt\"\n";
    assert_eq!(problems(&format!("{ca}{}", file.to_toml())), [Problem::JointCa]);
    assert_eq!(problems(&cluster(4).to_toml().replace(ca, "")), [Problem::NoCa]);
}

#[test]
fn a_client_is_appended() {
    let carol = ClientMember { name: "carol".into(), key: key(103), admin: false };
    let text = cluster(4).to_toml() + &client_entry(ClientId(3), &carol);
    let parsed = ClusterFile::parse(&text, Path::new("cluster.toml")).unwrap();
    assert_eq!(parsed.clients[&ClientId(3)], carol);
    assert_eq!(parsed.principal(&carol.key), Some(Principal::Client(ClientId(3))));
    assert_eq!(parsed.principal(&key(2)), Some(Principal::Replica(ReplicaId(2))));
    assert_eq!(parsed.principal(&key(99)), None);
}

#[test]
fn each_broken_rule_is_named() {
    let good = cluster(4).to_toml();
    let [key0, key1, alice] = [key(0), key(1), key(101)].map(|key| hex(&key));
    let cases: [(&str, &str, Problem); 19] = [
        ("version = 1", "version = 2", Problem::Version(2)),
        ("version = 1\n", "", Problem::NoVersion),
        ("name = \"dev\"", "name = \"\"", Problem::NoName),
        ("\"sync\"", "\"fast\"", Problem::Durability("fast".into())),
        ("1099511627776", "0", Problem::Capacity("capacity_bytes")),
        ("16777216", "0", Problem::Capacity("capacity_inodes")),
        ("1073741824", "0", Problem::Capacity("memory_bytes")),
        ("id = \"0707", "id = \"xx07", Problem::Hex { field: "id", of: "the cluster".into() }),
        (&key0, "abc", Problem::Hex { field: "key", of: "replica 0".into() }),
        (&key0, &"00".repeat(32), Problem::Key("replica 0".into())),
        (&key0, &key1, Problem::KeyTwice("replica 0".into(), "replica 1".into())),
        (&alice, &key1, Problem::KeyTwice("replica 1".into(), "client 1 \"alice\"".into())),
        (":4801", ":4800", Problem::AddressTwice("127.0.0.1:4800".parse().unwrap())),
        ("127.0.0.1:4801", "somewhere", Problem::Address { id: 1, address: "somewhere".into() }),
        (
            "127.0.0.1:4801",
            "0.0.0.0:4801",
            Problem::Undialable { id: 1, address: "0.0.0.0:4801".parse().unwrap() },
        ),
        ("\nid = 3", "\nid = 4", Problem::ReplicaId { id: 4, n: 4 }),
        ("id = 2\nname = \"bob\"", "id = 4294967295\nname = \"bob\"", Problem::ClientId(u32::MAX)),
        ("\"bob\"", "\"alice\"", Problem::NameTwice("alice".into())),
        ("\"bob\"", "\"Bob/\"", Problem::Name("Bob/".into())),
    ];
    for (from, to, problem) in cases {
        let text = good.replacen(from, to, 1);
        assert_ne!(text, good, "{from} is in the file");
        assert_eq!(problems(&text), [problem]);
    }
}

#[test]
fn ids_are_unique_and_dense() {
    let twice = cluster(4).to_toml().replacen("\nid = 3", "\nid = 2", 1);
    assert_eq!(problems(&twice), [Problem::ReplicaTwice(2)]);
    let client = cluster(4).to_toml().replacen("id = 2\nname", "id = 1\nname", 1);
    assert_eq!(problems(&client), [Problem::ClientTwice(1)]);
    let mut none = cluster(1);
    none.replicas.clear();
    assert_eq!(problems(&none.to_toml()), [Problem::NoReplica]);
}

#[test]
fn unknown_and_missing_fields_are_refused() {
    let unknown = cluster(4).to_toml().replacen("name", "colour = \"red\"\nname", 1);
    let missing = cluster(4).to_toml().replacen("name = \"dev\"\n", "", 1);
    for (text, word) in [(unknown, "colour"), (missing, "name"), ("[[".into(), "1")] {
        let problems = problems(&text);
        let [Problem::Syntax(message)] = &problems[..] else { panic!("{problems:?}") };
        assert!(message.contains(word), "{message}");
    }
}

#[test]
fn all_problems_are_named_at_once() {
    let text = cluster(4).to_toml().replace("\"sync\"", "\"\"").replace(":4802", "");
    let error = ClusterFile::parse(&text, Path::new("x/cluster.toml")).unwrap_err().to_string();
    assert!(error.contains("x/cluster.toml"), "{error}");
    assert!(error.contains("durability") && error.contains("replica 2"), "{error}");
}
