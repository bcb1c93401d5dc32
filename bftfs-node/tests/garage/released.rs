//! Backups that the programs of a release made in a bucket (`clusters/main.rs`).

use bftfs_certs::{DAYS_MAX, init_like};
use bftfs_config::ClusterFile;
use serde_json::Value;

use super::*;

/// The releases that make backups in a bucket.
const RELEASES: &[&str] = &["0.4.0", "0.5.0", "0.6.0"];
/// The options of the replica that is restored.
const REPLICA: &str = "--cluster new-ca/cluster.toml --data new";

impl Site {
    /// Unpacks a recording, puts its objects into the bucket, and writes `b.toml` for that.
    fn of_release(release: &str) -> Self {
        let site = Self::new();
        let packed =
            format!("{}/tests/clusters/{release}-bucket.tar.xz", env!("CARGO_MANIFEST_DIR"));
        site.output("tar", &["-xJf", &packed]);
        let bucket = site.open(|text| text);
        for key in site.output("find", &["objects", "-type", "f", "-printf", "%P\\n"]).lines() {
            let object = fs::read(site.dir.path().join("objects").join(key)).unwrap();
            bucket.put(key, object.into()).unwrap();
        }
        let settings = site.garage.settings(&site.proxy).unwrap() + "prefix = 'one/two'";
        fs::write(site.dir.path().join("b.toml"), settings).unwrap();
        site
    }

    fn output(&self, program: &str, arguments: &[&str]) -> String {
        let output = Command::new(program).args(arguments).current_dir(&self.dir).output().unwrap();
        assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn recorded(&self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.dir.path().join(name)).unwrap()).unwrap()
    }

    /// Compares the files of a backup with the directory `copy`.
    fn assert_extracted(&self, backup: &Value, copy: &str) {
        let name = backup["name"].as_str().unwrap();
        self.json(&format!(
            "backup extract b.toml files --backup {name} --to out --signed-by former.toml"
        ));
        self.output("diff", &["--recursive", "--brief", copy, "out/files"]);
        fs::remove_dir_all(self.dir.path().join("out")).unwrap();
    }
}

#[test]
fn backups_of_releases_are_listed_verified_extracted_restored_and_pruned() {
    for site in RELEASES.iter().copied().map(Site::of_release) {
        let (verify, listed) =
            ("backup verify b.toml --signed-by former.toml", "backup list b.toml");
        let recorded = site.recorded("listed.json")["backups"].take();
        let [first, second] = [&recorded[0], &recorded[1]];
        assert_eq!(site.json(listed)["backups"], recorded);
        site.json(verify);
        site.assert_extracted(first, "first");
        site.assert_extracted(second, "second");

        let (ca, former) = (site.dir.path().join("new-ca"), site.dir.path().join("former.toml"));
        init_like(&ca, &ClusterFile::load(&former).unwrap(), &[], None, DAYS_MAX).unwrap();
        let restored = site.json(&format!(
            "restore --from b.toml {REPLICA} \
             --cert new-ca/replica-0/replica.crt --key new-ca/replica-0/replica.key"
        ));
        assert_eq!(restored["digest"], second["digest"]);
        site.json(&format!("verify {REPLICA}"));

        // The lock of the release's reader has been in the way of none of these.
        let [lock] = site.locks().try_into().unwrap();
        site.json(&format!("backup unlock b.toml {lock}"));
        let pruned = site.json("backup prune b.toml --keep 1");
        assert_eq!(pruned["removed"], Value::from([first["name"].clone()]));
        // The second backup lacks a file of five blocks.
        assert!(pruned["freed_bytes"].as_u64() >= Some(5 * (32 << 10)), "{pruned}");
        assert_eq!(site.json(listed)["backups"], Value::from([second.clone()]));
        site.json(verify);
        site.assert_extracted(second, "second");
    }
}

#[test]
fn the_encrypted_backup_of_0_5_0_is_verified_and_extracted_only_with_its_key() {
    let site = Site::of_release("0.5.0");
    let (path, key) = (site.dir.path().join("b.toml"), site.dir.path().join("key.toml"));
    let settings = site.garage.settings(&site.proxy).unwrap() + "prefix = 'encrypted'\n";
    fs::write(&path, &settings).unwrap();
    let output = site.node("backup list b.toml").output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && said.contains("bftfs1-"), "{said}");

    fs::write(path, settings + &fs::read_to_string(key).unwrap()).unwrap();
    site.json("backup verify b.toml --signed-by former.toml");
    site.assert_extracted(&site.json("backup list b.toml")["backups"][0], "early");
}

#[test]
fn the_second_copies_in_a_bucket_of_0_5_0_replace_the_first() {
    let site = Site::of_release("0.5.0");
    let bucket = site.open(|text| text + "prefix = 'one/two'");
    let copies = site.output("find", &["objects/one/two", "-name", "*.copy", "-printf", "%P\\n"]);
    assert_eq!(copies.lines().count(), 4, "{copies}");
    for copy in copies.lines() {
        let extension = if copy.starts_with("packs/") { ".pack" } else { "" };
        bucket.delete(&copy.replace(".copy", extension)).unwrap();
    }
    let recorded = site.recorded("listed.json")["backups"].take();
    site.assert_extracted(&recorded[0], "first");
    site.assert_extracted(&recorded[1], "second");
}
