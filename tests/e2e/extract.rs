//! `backup extract` with a mount as its target.

use bftfs_dev::{MountMode, find};

use crate::admin::admin;
use crate::lab::with_cluster;
use crate::tools::bash;

const EXTRACT: &str = r#"
    mkdir a/team; echo text >a/team/file; chgrp -R 50 a/team; chmod -R 2770 a/team; sync a
    "$node" backup --to backup --cluster cluster/cluster.toml --data cluster/replica-0/data
    extract() { "$node" backup extract backup --signed-by cluster/cluster.toml team --to "$1"; }
    for target in a/audit a/audit/new/below; do fails 'it is retained' extract $target; done
    [[ -z $(ls -A a/audit) ]]
    extract a/new
    [[ $(stat --printf '%a %g,' a/new/team{,/file}) == '2770 50,770 50,' ]]
"#;

#[test]
fn a_shared_directory_comes_back_and_nothing_is_left_in_a_retained_one() {
    with_cluster(1, |lab| {
        let _mount = lab.mount("a", MountMode::Relatime)?;
        admin(lab, &["retain", "audit", "--for", "7y"])?;
        bash(lab, &format!("node='{}'{EXTRACT}", find("bftfs-node")?.display()))
    });
}
