//! `extract` from a backup that has lost pages of metadata.

use std::collections::BTreeSet;
use std::fs;

use bftfs_fs::ROOT;
use bftfs_proto::members::{Change, Former};
use bftfs_proto::types::{ReplicaId, Seq};

use super::made::{Made, signer};

const FILES: usize = 400;

fn name(number: usize) -> String {
    format!("{number:03}-{}", "x".repeat(60))
}

#[test]
fn a_lost_page_costs_only_what_it_describes() {
    let mut made = Made::new();
    let dir = made.mkdir(ROOT, "d");
    let inos: Vec<_> =
        (0..FILES).map(|n| made.create(dir, name(n), name(n).to_uppercase().as_bytes())).collect();
    let pack = made.back_up();
    let whole = fs::read(&pack).unwrap();
    // Records of the file in the middle, as `layout.rs` of `bftfs_fs` has them.
    let inode = [&[2][..], &inos[200].0.to_be_bytes()].concat();
    let dentry = [&dir.0.to_be_bytes(), name(200).as_bytes()].concat();
    let slot = [&[64], name(200).as_bytes()].concat();
    let contents = name(200).to_uppercase().into_bytes();
    // Returns the files that are missing, and the paths that were named.
    let extract = |damaged: &[&[u8]], path: &str, status| {
        let mut bytes = whole.clone();
        for record in damaged {
            bytes[whole.windows(record.len()).position(|it| it == *record).unwrap()] ^= 1;
        }
        fs::write(&pack, bytes).unwrap();
        let [_, said] = made.shell(&format!("rm -rf out; $EXTRACT {path} --to out"), status);
        assert!(said.contains("metadata is lost"), "{said}");
        let missing = (0..FILES).map(name).filter(|name| {
            let found = fs::read_to_string(made.path("out/d").join(name));
            found.map(|text| assert_eq!(text, name.to_uppercase())).is_err()
        });
        let missing: BTreeSet<_> = missing.map(|name| format!("/d/{name}")).collect();
        let named = said.lines().filter_map(|line| line.split_once(": NOT EXTRACTED"));
        (missing, named.map(|(path, _)| path.to_owned()).collect::<BTreeSet<_>>())
    };
    for record in [&dentry, &slot] {
        assert_eq!(extract(&[record], "d", 0), Default::default());
    }
    extract(&[&dentry], &format!("d/{}", name(200)), 0);
    for record in [&inode, &contents] {
        let (missing, named) = extract(&[record], "d", 1);
        assert!(missing == named && missing.len() < FILES / 5, "{missing:?} {named:?}");
    }
    let (missing, named) = extract(&[&dentry, &slot], "d", 1);
    assert!(named.iter().eq(["/d/"]) && missing.len() < FILES / 5, "{missing:?} {named:?}");
    made.assert_fails("$EXTRACT --list d", &["/d/: NOT LISTED: some of the names"]);

    // A forger could leave out a page to get past the check of the rules.
    let (mut members, address) = (made.file.members.clone(), made.file.replicas[0].address);
    let former = Former { key: Some(signer(0).public()), until: Seq(1000) };
    members.change(&Change {
        replica: ReplicaId(0),
        key: Some(signer(1).public()),
        address,
        former,
    });
    made.file.follow(&members);
    made.assert_fails("$EXTRACT --list --accept-former-keys", &["is refused", "To read the rest"]);
}

#[test]
fn lost_attributes_cost_no_contents() {
    let mut made = Made::new();
    made.create(ROOT, "plain", b"proven");
    let other = made.create(ROOT, "other", b"");
    // These keep the first attribute away from the contents and from the level.
    for n in 0..100 {
        made.symlink(ROOT, &n.to_string(), &name(n));
        made.setxattr(other, &format!("user.{}", name(n)), b"");
    }
    let pack = made.back_up();
    let mut bytes = fs::read(&pack).unwrap();
    let at = bytes.windows(8).position(|it| it == b"user.000").unwrap();
    bytes[at] ^= 1;
    fs::write(pack, bytes).unwrap();
    made.assert_fails("$EXTRACT plain --to out", &["/plain: NOT EXTRACTED: its extended attr"]);
    assert_eq!(made.run("cat out/plain; stat -c %a out/plain"), "proven600\n");
}

#[test]
fn a_lost_page_of_a_listing_costs_a_snapshot_no_name() {
    let mut made = Made::new();
    let dir = made.mkdir(ROOT, "d");
    for n in 0..FILES {
        made.create(dir, name(n), b"x");
    }
    made.snapshot("s");
    made.unlink(dir, &name(201));
    made.create(dir, "later", b"");
    assert!(crate::salvage::flip(&made.back_up(), &[&[64], name(200).as_bytes()].concat()));
    let found = made.run("$EXTRACT d --snapshot s --to out >&2; ls out/d");
    assert!(found.lines().eq((0..FILES).map(name)), "{found}");
}
