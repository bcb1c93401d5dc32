//! A replica that was removed is the only one with the proof that its epoch has ended.

use bftfs_config::ClusterFile;

use super::*;

impl Cluster {
    /// Starts a replica with a cluster file of its own.
    pub(super) fn start_with(&mut self, id: usize, file: &Path) {
        let shared = self.command(id);
        let mut own = Command::new(shared.get_program());
        let shared_file = cluster_path(self.dir.path());
        own.args(
            shared.get_args().map(|word| if word == shared_file { file.as_os_str() } else { word }),
        );
        let log = File::options().create(true).append(true).open(self.log(id)).unwrap();
        self.replicas[id] = Some(own.stderr(log).spawn().unwrap());
    }

    /// Waits for a replica to end by itself. Returns the last line of its log.
    fn last_words(&mut self, id: usize) -> String {
        let child = self.replicas[id].as_mut().unwrap();
        assert!(bftfs_dev::wait_until(PATIENCE, || child.try_wait().unwrap().is_some()));
        let log = std::fs::read_to_string(self.log(id)).unwrap();
        log.lines().last().unwrap().to_owned()
    }
}

fn generation(file: &Path) -> u64 {
    ClusterFile::load(file).unwrap().members.generation
}

/// Removes replica 4 while replica 3 is down. Returns the cluster and its former file, unless the
/// others have refused replica 4 before it had the proof.
fn remove_beside_one_that_is_down() -> Option<(Cluster, PathBuf)> {
    let mut cluster = Cluster::start(5);
    let old = cluster.dir.path().join("old.toml");
    std::fs::copy(cluster_path(cluster.dir.path()), &old).unwrap();
    mkdir(&cluster.client("alice"), "all have begun").unwrap();
    cluster.kill(3);
    admin::done(&cluster, &["replica", "remove", "4", "--unchecked"]);
    let said = cluster.last_words(4);
    assert!(said.ends_with("disable the replica's service"), "{said}");
    assert!(!cluster.data(4).join("parting.toml").exists(), "the others know");
    let log = std::fs::read_to_string(cluster.log(4)).unwrap();
    log.contains("following generation 1").then_some((cluster, old))
}

#[test]
fn a_removed_replica_starts_again_to_show_the_proof() {
    let (mut cluster, old) = (0..50).find_map(|_| remove_beside_one_that_is_down()).unwrap();
    (0..3).for_each(|id| cluster.kill(id));

    // As if it had crashed before it wrote the cluster file, and then was cut off.
    let own = old.with_file_name("own.toml");
    std::fs::copy(&old, &own).unwrap();
    cluster.start_with(4, &own);
    let said = cluster.last_words(4);
    assert!(said.ends_with("it may have the only proof"), "{said}");
    assert_eq!((generation(&own), generation(&old)), (1, 0));

    cluster.start_with(3, &old);
    cluster.wait_until(3, |_| true);
    cluster.start_with(4, &own);
    let has_learned = bftfs_dev::wait_until(PATIENCE, || {
        // As its service would.
        if cluster.replicas[4].as_mut().unwrap().try_wait().unwrap().is_some() {
            cluster.start_with(4, &own);
        }
        generation(&old) == 1
    });
    assert!(has_learned, "{}", std::fs::read_to_string(cluster.log(4)).unwrap());
}
