//! The cluster file, which people edit.

use std::path::Path;

use bftfs_config::ClusterFile;

/// Parses any text. An accepted file keeps the rules and survives being written and read again.
pub fn run(data: &[u8]) {
    let (Ok(text), path) = (std::str::from_utf8(data), Path::new("dir/cluster.toml")) else {
        return;
    };
    match ClusterFile::parse(text, path) {
        Err(error) => assert!(error.to_string().contains("cluster.toml"), "it names the file"),
        Ok(file) => {
            let again = ClusterFile::parse(&file.to_toml(), path);
            assert_eq!(again.ok().as_ref(), Some(&file), "a written file can be read");
            let cluster = file.cluster();
            assert!((cluster.f() + 1..=cluster.n()).contains(&cluster.quorum()));
            // Replicas are also clients, with their own keys.
            let clients = cluster.clients.iter().filter(|(id, _)| id.as_replica().is_none());
            let keys = cluster.replicas.iter().chain(clients.map(|(_, key)| key));
            assert!(keys.clone().all(|key| file.principal(key).is_some()));
            let distinct: std::collections::BTreeSet<_> = keys.clone().collect();
            assert_eq!(distinct.len(), keys.count(), "each key has one owner");
        }
    }
}
