//! A bucket on a real S3 server. These tests need `garage` in `PATH`.

#[path = "garage/backups.rs"]
mod backups;
#[path = "garage/released.rs"]
mod released;

use std::iter::successors;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use bftfs_dev::{BucketFault, Garage, Proxy, write_private};
use bftfs_node_server::bucket::{Bucket, ColdSettings};
use bftfs_store::bucket::{BucketCalls as _, BucketError};
use bytes::Bytes;
use tempfile::TempDir;

const NAME: &str = "tag/0000000012-abcdef";

struct Site {
    proxy: Proxy,
    garage: Garage,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let garage = Garage::start(&dir.path().join("garage")).unwrap();
        Self { proxy: garage.proxy().unwrap(), garage, dir }
    }

    fn open(&self, edit: impl FnOnce(String) -> String) -> Bucket {
        let path = self.dir.path().join("cold.toml");
        fs::write(&path, edit(self.garage.settings(&self.proxy).unwrap())).unwrap();
        Bucket::open(&ColdSettings::load(&path).unwrap()).unwrap()
    }
}

fn is_lost(outcome: &Result<Bytes, BucketError>) -> bool {
    matches!(outcome, Err(BucketError::Lost(_)))
}

#[track_caller]
fn assert_unavailable(bucket: &Bucket, reason: &str) {
    let get = bucket.get(NAME, 0..1).map(drop);
    for outcome in [get, bucket.put(NAME, "other".into()), bucket.delete(NAME)] {
        // Garage quotes an unknown access key, which begins with GK.
        let is_right = |why: &str| why.contains(reason) && !why.contains("GK");
        let error = outcome.unwrap_err();
        assert!(
            !matches!(error, BucketError::Lost(_)) && is_right(&error.to_string()),
            "{error:?}"
        );
    }
}

#[test]
fn objects_are_written_read_by_many_threads_and_deleted() {
    let site = Site::new();
    let bucket = &site.open(|text| text + "prefix = 'one/two'");
    let mut object = vec![0; 3_200_000];
    fastrand::Rng::with_seed(1).fill(&mut object);
    bucket.put(NAME, object.clone().into()).unwrap();
    site.proxy.set(Some(BucketFault::Delay(Duration::from_millis(20))));
    thread::scope(|scope| {
        for (part, at) in object.chunks(200_000).zip((0..).step_by(200_000)) {
            scope.spawn(move || assert!(bucket.get(NAME, at..at + 200_000).unwrap() == part));
        }
    });
    assert_eq!([site.proxy.written_bytes(), site.proxy.read_bytes()], [3_200_000; 2]);
    assert!(is_lost(&site.open(|text| text).get(NAME, 0..1)), "it is under its prefix");
    assert!(is_lost(&bucket.get(NAME, 3_199_999..3_200_001)));
    assert!(is_lost(&bucket.get(NAME, 3_200_000..3_200_001)));
    for _ in 0..2 {
        bucket.delete(NAME).unwrap();
        assert!(is_lost(&bucket.get(NAME, 0..1)));
    }
}

#[test]
fn the_objects_of_one_tag_are_listed_in_pages() {
    let site = Site::new();
    for (prefix, objects) in [("prefix = 'one/two'", 65), ("", 1)] {
        let bucket = site.open(|text| text + prefix);
        let names: Vec<_> = (0..objects).map(|n| format!("{n:040}")).collect();
        bucket.put("tags/other", "x".into()).unwrap();
        names.iter().for_each(|name| bucket.put(&format!("tag/{name}"), "x".into()).unwrap());
        let pages = successors(Some(bucket.list_page("tag", None).unwrap()), |page| {
            page.next.clone().map(|next| bucket.list_page("tag", Some(next)).unwrap())
        });
        assert_eq!(pages.flat_map(|page| page.objects).map(|it| it.0).collect::<Vec<_>>(), names);
    }
}

#[test]
fn only_a_lost_object_counts_as_lost() {
    let site = Site::new();
    let bucket = site.open(|text| text);
    bucket.put(NAME, "bytes".into()).unwrap();
    for (right, wrong, reason) in [
        ("\"cold\"", "\"warm\"", "NoSuchBucket"),
        ("\"GK", "\"GK0", "check the keys"),
        ("secret_key = \"", "secret_key = \"0", "check the keys"),
        ("\"garage\"", "\"shed\"", "check `region`"),
    ] {
        assert_unavailable(&site.open(|text| text.replace(right, wrong)), reason);
    }
    for (fault, reason) in [
        (BucketFault::Down, "closed"),
        (BucketFault::Error(503), "503"),
        (BucketFault::Error(404), "404"),
    ] {
        site.proxy.set(Some(fault));
        assert_unavailable(&bucket, reason);
    }
    site.proxy.set(Some(BucketFault::WrongBytes));
    assert_eq!(bucket.get(NAME, 0..5).unwrap(), "cytes");
    site.proxy.set(None);
    site.garage.accept_key(false).unwrap();
    assert_unavailable(&bucket, "403");
    site.garage.accept_key(true).unwrap();
    site.garage.set_full(true).unwrap();
    assert!(bucket.put("tag/more", "more".into()).unwrap_err().to_string().contains("quota"));
    assert_eq!(bucket.get(NAME, 0..5).unwrap(), "bytes");
    site.garage.lose_objects().unwrap();
    assert!(is_lost(&bucket.get(NAME, 0..5)));
}

#[test]
fn proxies_of_the_environment_are_not_used() {
    let site = Site::new();
    site.proxy.set(Some(BucketFault::Down));
    let address = format!("http://{}", site.proxy.address());
    let mut test = Command::new(env::current_exe().unwrap());
    test.arg("objects_are_written").env_remove("no_proxy").env_remove("NO_PROXY");
    test.envs(["http_proxy", "HTTP_PROXY", "ALL_PROXY"].map(|name| (name, &address)));
    let said = String::from_utf8(test.output().unwrap().stdout).unwrap();
    assert!(said.contains("1 passed") && site.proxy.disturbed() == 0, "{said}");
}
