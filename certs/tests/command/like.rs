//! Clusters in the place of former ones.

use std::fs;
use std::path::Path;

use bftfs_certs::former_cluster_paths;
use bftfs_config::cluster_file::REFOUNDER_IDS;
use bftfs_config::identity::{Certificate, is_signed_by};
use bftfs_config::{ClusterFile, Identity};
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::{ClientId, ReplicaId};

use super::joint::{Founders, NAMES, fingerprint, refused};
use super::saved::FORMS;
use super::{certs, done};

fn cluster(dir: &Path) -> ClusterFile {
    ClusterFile::load(&dir.join("cluster.toml")).unwrap()
}

fn saved(dir: &Path) -> ClusterFile {
    let [path] = &former_cluster_paths(dir).unwrap()[..] else { panic!("{}", dir.display()) };
    ClusterFile::load(path).unwrap()
}

fn client(dir: &Path) -> ClientId {
    let identity = Identity::load(&dir.join("client.crt"), &dir.join("client.key")).unwrap();
    identity.require_client(&cluster(dir)).unwrap()
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The command with which these organisations found `old` again.
fn found_like(old: &ClusterFile, new: &Founders, names: &[&str]) -> String {
    let files: Vec<_> = names.iter().map(|name| new.file(name)).collect();
    format!("found --like {} {}", old.path.display(), files.join(" "))
}

#[test]
fn founders_keep_their_ids_and_a_new_name_takes_no_users() {
    let (former, new) = (Founders::founded(), Founders::new());
    done(&new.dir("centre"), &words("member centre --address 192.0.2.20"));
    let names = ["west", "east", "centre", "north", "south"];
    // Copies differ in the entries of users, and in their form.
    let said = done(&new.dir("user"), &["request", "centre"]);
    let key = said.lines().next().unwrap().rsplit(' ').next().unwrap();
    let old = former.cluster("north");
    let user = format!("[[client]]\nid = 5\nname = \"centre\"\nkey = \"{key}\"\n");
    fs::write(&old.path, FORMS[5](&(old.to_toml() + &user))).unwrap();
    let [east, north] = ["east", "north"].map(|name| {
        fingerprint(&done(&new.dir(name), &words(&found_like(&former.cluster(name), &new, &names))))
    });
    let file = new.cluster("east");
    assert_eq!((east, file.level(), saved(&new.dir("east")).id), (north, LEVEL, old.id));
    assert_eq!((&file.name, file.memory_bytes), (&old.name, old.memory_bytes));
    let ids: Vec<_> = file.founders().into_values().map(|id| id.0).collect();
    assert!(REFOUNDER_IDS.contains(&ids[0]) && ids[1..] == [1, 2, 3, 4], "{ids:?}");
    assert_eq!(new.identity("east", "replica").replica(&file).unwrap(), ReplicaId(1));
}

#[test]
fn an_absent_organisation_keeps_its_place_and_has_no_vote() {
    let (former, new) = (Founders::founded(), Founders::new());
    let (old, dir) = (former.cluster("east"), new.dir("west"));
    let three = found_like(&old, &new, &["east", "south", "west"]);
    refused(&dir, &words(&three), "--absent stands for");
    refused(&dir, &words(&format!("{three} --absent 4")), "cannot be absent");
    refused(&dir, &words(&format!("{three} --absent nort")), "has no founder");
    refused(&dir, &words(&format!("{three} --absent 0")), "either its member file or --absent");
    let two = found_like(&old, &new, &["east", "west"]);
    refused(&dir, &words(&format!("{two} --absent 1 --absent 2")), "at most 1 may be");
    let said = done(&dir, &words(&format!("{three} --absent north")));
    assert!(said.contains("replica 1 at 192.0.2.12:4800 is absent"), "{said}");
    assert_eq!(done(&dir, &words(&format!("{three} --absent 1"))), said);
    let founders = [(0, 1), (2, 3), (3, 4)].map(|(it, id)| (ReplicaId(it), ClientId(id)));
    assert_eq!(cluster(&dir).founders(), founders.into());
    // Its next machine starts from the file of a member.
    fs::copy(dir.join("cluster.toml"), new.dir("north").join("cluster.toml")).unwrap();
    done(&new.dir("north"), &["replica", "1"]);
    assert_eq!(new.cluster("north").founders(), founders.into());
}

#[test]
fn no_former_key_returns_and_no_former_file_is_replaced() {
    let (former, new) = (Founders::founded(), Founders::new());
    let old = former.cluster("east");
    let three = found_like(&old, &new, &NAMES[..3]);
    let stale = format!("{three} {}", former.file("west"));
    refused(&new.dir("east"), &words(&stale), "has a key of the former cluster");
    let (host, key) = (new.dir("host"), former.dir("west").join("client.crt"));
    let member = format!("member west --address 192.0.2.10 --administrator {}", key.display());
    done(&host, &words(&member));
    let stale = format!("{three} {}/west.member", host.display());
    refused(&new.dir("east"), &words(&stale), "has a key of the former cluster");
    let all = found_like(&old, &new, &NAMES);
    refused(&former.dir("east"), &words(&all), "is in none of the member files");
    let digits = fingerprint(&done(&new.dir("east"), &words(&all))).replace(' ', "-");
    let follow = format!("follow {} --fingerprint {digits}", new.cluster("east").path.display());
    refused(&former.dir("west"), &words(&follow), "has a new key for the administrator");
}

#[test]
fn an_owner_keeps_the_ca_and_the_keys_of_users() {
    let top = tempfile::tempdir().unwrap();
    let [from, dir] = ["old", "new"].map(|name| top.path().join(name));
    done(&from, &words("init --host localhost --port 4900 --client alice bob --days 7"));
    let old = cluster(&from);
    // What `admin add --out` writes.
    done(&from, &words("client carol --unlisted"));
    let key = Certificate::load(&from.join("client-carol/client.crt")).unwrap().key;
    let carol = format!("[[client]]\nid = 9\nname = \"carol\"\nkey = \"{}\"\n", hex::encode(key.0));
    fs::write(from.join("client-carol/cluster.toml"), old.to_toml() + &carol).unwrap();
    let text = fs::read_to_string(&old.path).unwrap();
    fs::write(&old.path, FORMS[3](&format!("# The id is {}\n{text}", old.id))).unwrap();
    let init = format!("init --like {} --admin bob second admin", old.path.display());
    refused(&from, &words(&init), "exists already");
    done(&dir, &words(&init));
    let file = cluster(&dir);
    assert!(file.id != old.id && file.hosts() == old.hosts());
    let places = |file: &ClusterFile| Vec::from_iter(file.replicas.iter().map(|it| it.address));
    assert_eq!(places(&file), places(&old));
    assert!(file.replicas.iter().all(|it| !old.knows(&it.key)));
    assert!(file.clients.values().all(|it| it.admin != old.knows(&it.key)));
    let ids = ["alice", "bob", "admin", "carol", "second"].map(|name| {
        let own = dir.join(format!("client-{name}"));
        assert_eq!(cluster(&own).id, file.id, "{name}");
        client(&own).0
    });
    assert!(ids[..4] == [1, 2, 3, 9] && REFOUNDER_IDS.contains(&ids[4]), "{ids:?}");
    for name in ["ca.crt", "client-alice/client.crt", "client-carol/client.crt"] {
        assert_eq!(fs::read(dir.join(name)).unwrap(), fs::read(from.join(name)).unwrap());
    }
    assert_eq!([saved(&dir).id, saved(&dir.join("replica-3")).id], [old.id; 2]);
    let follow = |file: &ClusterFile| format!("follow {}", file.path.display());
    done(&from.join("client-alice"), &words(&follow(&file)));
    refused(&from.join("client-alice"), &words(&follow(&old)), "this machine has left");
    let said = certs(&from.join("client-admin"), &words(&follow(&file))).stderr;
    assert!(String::from_utf8(said).unwrap().contains("has a new key for the administrator"));
}

#[test]
fn an_owner_with_only_the_cluster_file_gets_a_new_ca_and_may_move() {
    let top = tempfile::tempdir().unwrap();
    let [from, dir] = ["old", "new"].map(|name| top.path().join(name));
    done(&from, &words("init --port 4900 --capacity 1G"));
    let old = cluster(&from.join("replica-0"));
    let init = format!("init --like {}", old.path.display());
    refused(&dir, &words(&format!("{init} --replicas 7")), "also need --host");
    refused(&dir, &words(&format!("{init} --host 0.0.0.0")), "cannot be dialled");
    let said = done(&dir, &words(&format!("{init} --host 192.0.2.1 --replicas 7")));
    assert!(said.contains("The CA is new") && said.contains("6 at 192.0.2.1:4906"), "{said}");
    let (file, ca) = (cluster(&dir), Certificate::load(&dir.join("ca.crt")).unwrap().key);
    assert!(file.capacity_bytes == 1 << 30 && file.clients.values().all(|it| !old.knows(&it.key)));
    assert_eq!(client(&dir.join("client-alice")), ClientId(1));
    assert!(is_signed_by(&dir.join("client-alice/client.crt"), &ca).unwrap());
}
