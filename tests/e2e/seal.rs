//! `bftfs-seal` on real mounts, and the admission of a confined client in one round of approval.

use std::process::Command;

use bftfs_dev::find;

use crate::lab::with_options;
use crate::tools::run_script;

/// alice writes on `a`. `keeps STATUS TEXT ARGUMENT...` expects the command to fail so.
const FUNCTIONS: &str = r#"
    dev() { "$DEV" --dir cluster "$@"; }
    as() {
        "$NODE" admin --cluster cluster/cluster.toml --cert "cluster/client-$1/client.crt" \
            --key "cluster/client-$1/client.key" "${@:2}"
    }
    mount_as() { mkdir "$2"; dev mount --client "$1" "$PWD/$2" -- "${@:3}"; }
    says() { getfattr -h --only-values -n system.bftfs.retention "$1"; }
    keeps() {
        local status=0
        "$SEAL" "${@:3}" >out 2>said || status=$?
        cat said
        [[ $status == "$1" && $(<said) == *"$2"*'keep the source' && ! -s out ]]
    }
    umask 022
"#;

fn run(script: &str) {
    with_options(
        |options| options.clients = vec!["alice".into(), "bob".into()],
        |lab| {
            let mut bash = Command::new("bash");
            bash.current_dir(lab.cluster.beside("."));
            for name in ["dev", "node", "seal", "certs"] {
                bash.env(name.to_uppercase(), find(&format!("bftfs-{name}"))?);
            }
            run_script(&mut bash, &format!("{FUNCTIONS}{script}"))
        },
    );
}

#[test]
fn no_wrong_copy_is_sealed_and_the_right_one_is_final() {
    run(r#"
        as admin retain cases --for 7y --grace 1h
        mount_as alice a
        mount_as alice b
        mkdir -p 17/sub/void
        echo text >17/sub/text; ln 17/sub/text 17/hard; ln -s sub/text 17/link
        touch 17/empty $'17/line\nfeed\xff'
        head -c 1048577 /dev/urandom >17/large; printf 0 >>17/large
        cp -a 17 a/cases
        c=a/cases/17
        # wrong TEXT SPOIL MEND
        wrong() {
            (cd $c; eval "$2")
            keeps 1 "$1" --source 17 $c
            [[ $(<said) == *'nothing was sealed'* ]]
            (cd $c; eval "$3")
        }
        last() { printf "$1" | dd of=large bs=1 seek=1048577 conv=notrunc status=none; }
        wrong 'large": its bytes' 'last 1' 'last 0'
        wrong 'text": its size' 'truncate -s 4 hard' 'echo >>hard'
        wrong 'empty": its size' 'truncate -s 1 empty' ': >empty'
        wrong 'empty": it is missing' 'rm empty' 'touch empty'
        wrong 'void": it is missing' 'rmdir sub/void' 'mkdir sub/void'
        wrong '.part": the source does not' 'touch sub/void/.part' 'rm sub/void/.part'
        wrong 'link": its target' 'ln -sfn hard link' 'ln -sfn sub/text link'
        wrong 'hard": its type' 'ln -sf sub/text hard' 'rm hard; ln sub/text hard'
        wrong 'empty": its type' 'rm empty; mkfifo empty' 'rm empty; touch empty'
        wrong 'sub": its type' 'mv sub ../sub; ln -s ../sub sub' 'rm sub; mv ../sub sub'
        mkfifo 17/pipe
        wrong 'pipe": it is a pipe' 'mkfifo pipe' 'rm pipe'
        rm 17/pipe
        mount --bind 17/sub $c/sub
        keeps 1 'mount point' --source 17 $c || true
        umount $c/sub
        grep 'mount point' said

        mkdir a/cases/hidden
        for other in a b; do
            cp -a 17 $other/cases/twin-$other; mount --bind $other/cases/twin-$other a/cases/hidden
            keeps 1 'mount point' --source 17 a/cases/hidden || true
            umount a/cases/hidden
            grep 'hidden": it is a mount point' said
        done

        keeps 1 'its own source' --source $c $c
        keeps 1 'No such file' --source 17 a/cases/18
        keeps 1 'No such file' --source 18 $c
        cp -a 17 local; cp -a 17 a/free
        keeps 1 'not on a mount' --source 17 local
        keeps 1 'no retained directory' --source 17 a/free
        ln -s 17 a/cases/alias; ln -s a/cases/alias here
        for path in a/cases/alias/{,sub} here/sub; do keeps 1 'symbolic link' $path; done
        fails 'one PATH' "$SEAL" --source 17 $c $c
        [[ $(says $c/large) == *grace=* && $(says $c) == *grace=* ]]
        as admin retain cases --for 0
        keeps 1 'its period' --source 17 $c
        as admin retain cases --for 7y

        ln -s a own; ln -s 17 source
        [[ $("$SEAL" --source source own/cases/17/) == \
            'equal to the source and sealed: 5 files, 3 directories, 1 links, 1048588 bytes' ]]
        [[ $("$SEAL" --json $c/sub $c/empty) == \
            '{"files":2,"directories":2,"links":0,"bytes":5,"compared":false}' ]]
        for name in hard empty large; do
            chmod u+w $c/$name
            fails 'not permitted' tee -a $c/$name </dev/null
        done
        fails 'not permitted' rm -rf $c
        fails 'not permitted' mv $c a/cases/18
        "$SEAL" --source 17 $c
    "#);
}

#[test]
fn caches_of_the_kernel_hide_no_difference() {
    run(r#"
        as admin retain cases --for 7y --grace 1h --append-only=false
        mount_as alice a -o actimeo=600,page_cache
        mount_as bob b
        mkdir -p 17/sub; echo true >17/sub/text
        cp -a 17 b/cases; diff -r 17 a/cases/17
        echo fake >b/cases/17/sub/new; mv b/cases/17/sub/{new,text}
        keeps 1 '' --source 17 a/cases/17

        cp -a 17 b/cases/18; diff -r 17 a/cases/18
        mv b/cases/{18,moved}; mkdir -p b/cases/18/sub
        keeps 1 'renamed or replaced' --source 17/sub a/cases/18/sub
        cp -a 17 b/cases/19; diff -r 17 a/cases/19; mv b/cases/{19,gone}
        keeps 1 '' --source 17 a/cases/19
        [[ ! -e b/cases/19 ]]

        # The replicas refuse what alice writes through a mapping, but her kernel shows it.
        echo fake >b/cases/mapped
        python3 - <<'END'
import mmap, os, subprocess
page = mmap.mmap(os.open("a/cases/mapped", os.O_RDWR), 5)
page[:4] = b"true"
seal = [os.environ["SEAL"], "--source", "17/sub/text", "a/cases/mapped"]
assert subprocess.run(seal).returncode != 0
END
        [[ $(<b/cases/mapped) == fake ]]
    "#);
}

/// A write lease stops the command when it opens a file of the source, which is then changed.
#[test]
fn a_change_after_the_comparison_fails_it() {
    run(r#"
        as admin retain cases --for 7y --grace 1h
        mount_as alice a
        mkdir -p 17/sub; echo true >17/text; touch 17/sub/last
        meanwhile() {
            cp -a 17 "a/cases/$1"
            python3 - "$@" <<'END'
import fcntl, os, signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
last, copy = os.open("17/sub/last", os.O_RDONLY), "a/cases/" + sys.argv[1]
fcntl.fcntl(last, fcntl.F_SETLEASE, fcntl.F_WRLCK)
seal = subprocess.Popen([os.environ["SEAL"], "--source", "17", copy], stderr=subprocess.PIPE)
assert signal.sigtimedwait([signal.SIGIO], 180)
subprocess.run(["bash", "-ec", sys.argv[2], copy], check=True)
os.close(last)
said = seal.communicate()[1]
assert seal.returncode == 1 and b"changed meanwhile" in said, said
END
        }
        meanwhile rewritten 'echo fake >$0/text'
        [[ $(says a/cases/rewritten/text) == *grace=* ]]
        meanwhile replaced 'cp $0/text $0/new; mv $0/new $0/text'
        meanwhile added 'touch $0/sub/more'
        meanwhile source 'echo more >>17/text'
        [[ $(says a/cases/source/text) == *grace=* ]]
        meanwhile grown 'touch 17/sub/more'
    "#);
}

#[test]
fn a_confined_user_is_admitted_in_one_round_and_seals_alone() {
    run(r#"
        as admin set bob --admin
        as admin approvals 2
        "$CERTS" client --dir cluster --unlisted carol
        waits() { local status=0; as admin "$@" || status=$?; ((status == 3)); }
        add() {
            waits add carol --certificate cluster/client-carol/client.crt --subtree "$@" \
                --uids 1000 --gids 1000 --squash 1000:1000
        }
        approve() { as bob approve "$(as bob approvals | tail -n 1 | cut -d' ' -f4)"; }
        fails 'no retained directory' as admin reserve cases --bytes 9M
        waits retain cases --for 7y --grace 1h
        fails 'no client' as admin reserve cases --client carol --bytes 9M
        fails 'needs another name' add /.snapshots/monday
        add /cases/typo
        waits reserve cases --client carol --bytes 9M
        reservation=$(as bob approvals | grep -A2 'will be "carol"' | tail -n 1 | cut -d' ' -f10)
        # Corrected requests move to the end.
        add /cases/east/carol --out cluster/client-carol/cluster.toml
        waits retain cases --for 10y --grace 1h
        as bob approvals | grep 'new retained directory "/cases/east/carol" with the owner 1000:'
        fails 'no retained directory' as bob approve "$reservation"
        approve | grep -x '3 of 3 changes are made'
        as bob reservations | grep '"carol" in "/cases"'
        as bob log | grep 'within directory [0-9]* "/cases/east/carol"'

        mkdir c
        "${DEV%dev}mount" --dir cluster/client-carol --log c.log -o allow_other --daemon c
        trap 'umount c' EXIT
        carol() { setpriv --reuid 1000 --regid 1000 --clear-groups "$@"; }
        mkdir 17; echo text >17/text; chmod 444 17/text; ln -s text 17/link
        carol cp -r 17 c
        cp "$SEAL" seal; chmod 755 . seal
        carol ./seal --source 17 c/17
        fails 'not permitted' carol rm -f c/17/link
        carol ./seal c
        carol mkdir -p c/unlisted/18; carol chmod 333 c/unlisted
        carol ./seal c/unlisted/18
    "#);
}
