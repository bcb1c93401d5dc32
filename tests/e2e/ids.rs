//! `-o uidmap` and `-o gidmap`.

use anyhow::ensure;
use bftfs_dev::MountMode;

use crate::admin::admin;
use crate::lab::{refused_with_status, with_options};
use crate::tools::bash;

const MAP: &str = "uidmap=0:100000:1,uidmap=1000:101000:65000,gidmap=0:200000:2000,allow_other";

const SCRIPT: &str = r#"
    as() { setpriv --reuid "$1" --regid "$2" --groups "$3" "${@:4}"; }
    acl() { getfacl -cnE "$1" | grep ':[0-9]' | xargs; }
    as 1000 7 7 bash -ec 'mkdir $0/own; echo text >$0/own/f' mapped
    as 1000 7 8 chgrp 8 mapped/own/f
    [[ $(stat -c %u:%g {mapped,plain}/own/f | xargs) == '1000:8 101000:200008' ]]
    fails 'Invalid argument' as 1000 7 2000 chgrp 2000 mapped/own/f
    as 1000 7 7 chmod 640 mapped/own/f
    for user in 0 1001; do
        as $user 9 8 cat mapped/own/f
        fails denied as $user 9 200008 cat mapped/own/f
    done
    for stranger in '999 7' '66000 7' '101000 7' '1000 2000'; do
        fails denied as $stranger 7 touch mapped/new
        as $stranger 7 cat <mapped/public
        echo text >mapped/open
        as $stranger 7 perl -e 'truncate STDIN, 2 or die $!; die if chmod 0, *STDIN' <>mapped/open
        [[ $(<plain/open) == te ]]
    done
    [[ ! -e plain/new ]]

    as 1000 7 7 setfacl -m u:1001:r,g:5:r,d:u:0:x mapped/own
    [[ $(acl mapped/own) == 'user:1001:r-- group:5:r-- default:user:0:--x' ]]
    [[ $(acl plain/own) == 'user:101001:r-- group:200005:r-- default:user:100000:--x' ]]
    fails 'Invalid argument' as 1000 7 7 setfacl -m u:999:r mapped/own

    install -o 1000 -g 7 -m 6770 /dev/null plain/foreign
    [[ $(stat -c '%u:%g %a' mapped/foreign) == '65534:65534 770' ]]
    fails 'Invalid argument' chown 65534 mapped/open
    setfacl -m u:1001:r,u:101002:r plain/own/f
    [[ $(acl mapped/own/f) == 'user:1002:r-- user:65534:r--' ]]
    for user in 1000 65534; do fails denied as $user 7 7 cat mapped/foreign; done
    for user in 1001 65534; do fails denied as $user 7 7 cat mapped/own/f; done
    as 1002 7 7 cat mapped/own/f
    fails 'Invalid argument' as 1000 7 7 setfacl -m u:1003:r mapped/own/f
    as 1000 7 7 setfacl -b mapped/own/f
    rm -r plain/{own,foreign}
"#;

#[test]
fn a_mount_maps_owners_acls_and_callers_into_the_range_of_its_rule() {
    with_options(
        |options| (options.replicas, options.clients) = (1, vec!["dev".into(), "east".into()]),
        |lab| {
            admin(lab, &["set", "east", "--uids", "100000-199999", "--gids", "200000-299999"])?;
            let _plain = lab.mount("plain", MountMode::Relatime)?;
            bash(lab, "chmod 777 plain; echo text >plain/public")?;
            admin(lab, &["snapshot", "take", "s"])?;
            let past = "[[ $(stat -c %u mapped/public) == 65534 ]]";
            for (option, script) in
                [("rw", SCRIPT), ("nodefault_permissions", SCRIPT), ("snapshot=s", past)]
            {
                let mut request = lab.cluster.mount_request("mapped", MountMode::Relatime)?;
                request.client = Some("east".into());
                request.extra = vec!["-o".into(), format!("{MAP},{option}")];
                let mount = lab.cluster.mount(&request)?;
                bash(lab, script)?;
                mount.unmount()?;
            }
            Ok(())
        },
    );
}

#[test]
fn a_wrong_map_is_refused() -> anyhow::Result<()> {
    for (options, reason) in [
        ("uidmap=0:1", "LOCAL:CLUSTER:COUNT"),
        ("uidmap=0:1:0", "LOCAL:CLUSTER:COUNT"),
        ("gidmap=0:4294967290:5", "LOCAL:CLUSTER:COUNT"),
        ("uidmap=0:10:5,uidmap=4:20:1", "overlaps"),
        ("uidmap=0:10:5,uidmap=5:14:1", "overlaps"),
        ("gidmap=1:10:5", "add -o gidmap=0:"),
    ] {
        let (status, said) = refused_with_status("bftfs-mount", &["-o", options, "/nowhere"])?;
        ensure!(status == 1 && said.contains(reason), "{options}: {said}");
    }
    Ok(())
}

#[test]
fn a_group_that_both_organisations_map_keeps_its_access_through_edits() {
    const EDITS: &str = r#"
        as() { setpriv --reuid 1000 --regid 1000 --groups 70000 "$@"; }
        install -d -m 700 -o 101000 -g 101000 plain/study; setfacl -m g:300000:rwx plain/study
        as bash -ec 'cd east/study; umask 077; echo one >f; setfacl -m g:70000:r f
            sed -i s/one/two/ f; cp -p f g'
        [[ $(as cat west/study/{f,g}) == $'two\ntwo' ]]
    "#;
    let clients = ["dev", "east", "west"].map(str::to_owned).into();
    with_options(
        |options| (options.replicas, options.clients) = (1, clients),
        |lab| {
            let mut mounts = vec![lab.mount("plain", MountMode::Relatime)?];
            for (name, first) in [("east", 100_000), ("west", 200_000)] {
                let own = format!("{first}-{}", first + 65_535);
                admin(lab, &["set", name, "--uids", &own, "--gids", &format!("{own},300000")])?;
                let map = format!("uidmap=0:{first}:65536,gidmap=0:{first}:65536");
                let mut request = lab.cluster.mount_request(name, MountMode::Relatime)?;
                request.client = Some(name.into());
                request.extra =
                    vec!["-o".into(), format!("{map},gidmap=70000:300000:1,allow_other")];
                mounts.push(lab.cluster.mount(&request)?);
            }
            let done = bash(lab, EDITS);
            drop(mounts);
            done
        },
    );
}
