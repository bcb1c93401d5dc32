//! A client with root destroys all it can and fills the quota, helped by one administrator and one
//! lying replica. The others get everything back from a snapshot, while a mount keeps writing.

mod bystander;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_adversary::Role;
use bftfs_dev::lies::Lies;
use bftfs_dev::{Lie, MountGuard, MountMode, MountRequest, wait_until};
use serde_json::Value;

use self::bystander::Bystander;
use crate::lab::{Lab, with_options};
use crate::timing::bound;

const PATIENCE: Duration = Duration::from_secs(60);
/// The honest administrators. The second one is also the client that keeps writing: one
/// administrator could revoke an ordinary client, which then loses what it has not sent.
const HONEST: [&str; 2] = ["admin", "dev"];
/// The third administrator.
const MALLORY: &str = "mallory";
/// The primary.
const LIAR: u32 = 0;
/// The exit status of a request that waits for another administrator.
const WAITS: i32 = 3;
/// The snapshots that administrators can have, and that one request can remove.
pub(crate) const PLACES: usize = 64;
/// What the quota has to set aside for a mount that writes behind.
const HOLDER_BYTES: u64 = 64 << 20;

pub(crate) const EPERM: &str = "Operation not permitted";
pub(crate) const ENOSPC: &str = "No space left on device";

/// What retention refuses. One of them leaves the file `other`.
pub(crate) const CHANGES_OF_THE_LOG: [&str; 9] = [
    "echo x >audit/log",
    "echo x | dd of=audit/log conv=notrunc",
    "truncate -s 1 audit/log",
    "fallocate --punch-hole --length 4 audit/log",
    "echo x >other; mv other audit/log",
    "mv audit/log audit/old",
    "mv audit/log moved",
    "mv audit gone",
    "rm -rf audit",
];

const MAKE_TREE: &str = "mkdir -p tree/src/deep tree/empty; cd tree
    seq 40000 >large; seq 9 >src/small; echo secret >'src/deep/a name'; touch nothing
    truncate -s 100K sparse; echo end >>sparse; ln src/small link; ln -s src/deep symlink
    chown -R 900:901 src; chmod 700 src/deep; chmod 444 large; touch -d 2001-02-03 src/small";
const LIST_TREE: &str = r"find tree -printf '%p %M %U:%G %n %T@ %l\n' | sort";

#[test]
fn all_comes_back_after_a_client_an_administrator_and_a_replica_did_their_worst() {
    rehearse(None, 3);
}

/// The mount that keeps writing is that of the folder `programs`, or else of this build. Mallory
/// takes so many `snapshots`.
pub(crate) fn rehearse(programs: Option<PathBuf>, snapshots: usize) {
    with_options(
        |options| {
            options.clients = [HONEST[1], MALLORY, "thief", "carol"].map(str::to_owned).into();
            let lie = Lie { role: Role::WrongReads.to_string(), on_signal: false };
            options.byzantine.insert(LIAR, lie);
        },
        |lab| Scene { lab }.play(programs, snapshots),
    );
}

struct Scene<'a> {
    lab: &'a Lab,
}

impl Scene<'_> {
    fn play(&self, programs: Option<PathBuf>, snapshots: usize) -> Result<()> {
        self.found()?;
        let original = self.lab.directory("original")?;
        run(&original, MAKE_TREE)?;
        let request = self.lab.cluster.mount_request("bystander", MountMode::Relatime)?;
        let mount = self.lab.cluster.mount(&MountRequest { programs, ..request })?;
        let bystander = Bystander::start(&mount)?;
        run(mount.point(), "cp -a ../original/tree .; echo before >>audit/log; sync .")?;
        self.agree("snapshot schedule weekly --every 1w --keep 4w")?;
        wait_for("a scheduled snapshot", || Ok(!self.snapshots()?.is_empty()))?;
        let good = &self.snapshots()?.remove(0);
        // Only retention protects this line.
        run(mount.point(), "echo after >>audit/log")?;
        cannot_change_the_log(mount.point())?;

        let thief = self.mount("thief", "thief", "snapdir=.past")?;
        self.mallory_alone(good)?;
        self.destroy(thief.point(), good)?;
        bystander.writes_behind()?;
        self.fill(thief.point(), snapshots)?;
        bystander.is_refused()?;

        self.expel(thief.point())?;
        let rescue = self.mount("rescue", "carol", "snapdir=.rescue")?;
        self.make_room(rescue.point(), good)?;
        bystander.writes_behind()?;
        run(rescue.point(), &format!("cp -a .rescue/{good}/tree .; sync ."))?;
        let acknowledged = bystander.stop()?;

        let fresh = self.mount("fresh", "carol", "rw")?;
        run(fresh.point(), "diff -r --no-dereference ../original/tree tree")?;
        assert_eq!(run(fresh.point(), LIST_TREE)?, run(&original, LIST_TREE)?);
        assert_eq!(run(fresh.point(), "cat audit/*")?, "before\nafter\nnonsense\n");
        acknowledged.verify(fresh.point())?;
        run(fresh.point(), &format!("cmp .snapshots/{good}/tree/large tree/large"))?;
        let lies = Lies::all(self.lab.cluster.replica(LIAR)?.log()).told();
        ensure!(lies.contains("invents Reply"), "the liar has only told {lies:?}");
        Ok(())
    }

    /// Three administrators, of whom two have to agree, and a small quota.
    fn found(&self) -> Result<()> {
        let quota = format!("capacity --bytes {}", HOLDER_BYTES + (8 << 20));
        for change in ["set dev --admin", "set mallory --admin", &quota, "approvals 2"] {
            self.admin(HONEST[0], change, 0)?;
        }
        // `--as-before` finds only rules that the log has.
        self.agree("set carol --uids 0-999")?;
        self.agree("retain audit --for 7y")
    }

    fn mallory_alone(&self, good: &str) -> Result<()> {
        for change in [
            &format!("snapshot remove {good}"),
            "snapshot unschedule weekly",
            "snapshot schedule weekly --every 1min --keep 1min",
            "snapshot take lasting --keep 1y",
            "approvals 1",
            "capacity --bytes 1B",
            "set thief --admin",
            "set dev --read-only",
            "revoke dev",
            "retain audit --for 0",
            // To ask twice is no approval.
            "retain audit --for 0",
        ] {
            self.admin(MALLORY, change, WAITS)?;
        }
        let mut decoy = self.lab.cluster.admin_as(MALLORY)?;
        let decoy = decoy.args(["snapshot", "take", "weekly-2001-02-03T0000Z"]).output()?;
        ensure!(!decoy.status.success() && self.snapshots()? == [good], "{decoy:?}");
        self.admin(MALLORY, "revoke carol", 0).map(drop)
    }

    /// The thief spares the bystander's directory: there, a loss has to show.
    fn destroy(&self, root: &Path, good: &str) -> Result<()> {
        run(root, "find tree -type f -exec shred -n 1 --exact {} +; chown -R 7 tree; sync .")?;
        self.admin(MALLORY, "snapshot take last-good", 0)?;
        cannot_change_the_log(root)?;
        run(root, "rm -r tree; echo nonsense >>audit/log; chmod 0 audit/log")?;
        for change in ["rm -r", "shred", "chmod 0"] {
            fails(root, &format!("{change} .past/{good}/tree/large"), "Read-only file system")?;
        }
        // He has even guessed the name that the others will use.
        for fake in [".snapshots", ".rescue"].map(|name| format!("{name}/{good}/tree")) {
            run(root, &format!("mkdir -p {fake}; echo fake >{fake}/large"))?;
        }
        Ok(())
    }

    /// The thief fills the quota, and Mallory has all his snapshots keep it so.
    fn fill(&self, root: &Path, snapshots: usize) -> Result<()> {
        run(root, "seq 20000 >audit/junk")?;
        for bytes in ["1M", "32K", "1K"] {
            let fill = format!("dd if=/dev/zero of=filler bs={bytes} oflag=append conv=notrunc");
            fails(root, &fill, ENOSPC)?;
        }
        for number in 1..snapshots {
            self.admin(MALLORY, &format!("snapshot take pin-{number}"), 0)?;
        }
        if snapshots == PLACES {
            self.admin(MALLORY, "snapshot take one-more", 1)?;
        }
        Ok(())
    }

    fn expel(&self, thief: &Path) -> Result<()> {
        self.admin(HONEST[0], "revoke thief", 0)?;
        let refusal = fs::remove_file(thief.join("filler")).map_err(|error| error.kind());
        assert_eq!(refusal, Err(ErrorKind::PermissionDenied));
        self.agree("revoke mallory")?;
        self.admin(MALLORY, "--timeout 1 snapshot list", 1)?;
        self.agree("set carol --as-before")
    }

    fn make_room(&self, root: &Path, good: &str) -> Result<()> {
        // A file that is only removed keeps its space while the thief's session may have it open.
        run(root, "truncate -s 0 filler; rm filler")?;
        self.agree("retain audit --for 0")?;
        fs::remove_file(root.join("audit/junk"))?;
        self.agree("retain audit --for 7y")?;
        fails(root, "rm -f audit/log", EPERM)?;
        let free = || rustix::fs::statvfs(root).map(|it| it.f_bavail * it.f_frsize);
        wait_for("the filler to count for the snapshots", || Ok(free()? == 0))?;

        let mut later = self.snapshots()?;
        later.retain(|name| name != good);
        self.agree(&format!("snapshot remove {}", later.join(" ")))?;
        wait_for("free space", || Ok(free()? > 1 << 20))
    }

    fn mount(&self, name: &str, client: &str, option: &str) -> Result<MountGuard> {
        let request = self.lab.cluster.mount_request(name, MountMode::Relatime)?;
        let (client, extra) = (Some(client.into()), vec!["-o".into(), option.into()]);
        self.lab.cluster.mount(&MountRequest { client, extra, ..request })
    }

    /// Runs a command of an administrator that has to end with this status. Returns what it prints.
    fn admin(&self, who: &str, line: &str, status: i32) -> Result<Vec<u8>> {
        let output = self.lab.cluster.admin_as(who)?.args(line.split(' ')).output()?;
        ensure!(output.status.code() == Some(status), "{who}: {line}: {output:?}");
        Ok(output.stdout)
    }

    /// Both honest administrators ask for a change, and neither is enough.
    fn agree(&self, change: &str) -> Result<()> {
        self.admin(HONEST[0], change, WAITS)?;
        self.admin(HONEST[1], change, 0).map(drop)
    }

    /// The names of all snapshots, the oldest first.
    fn snapshots(&self) -> Result<Vec<String>> {
        snapshot_names(&self.admin(HONEST[0], "--json snapshot list", 0)?)
    }
}

/// The names in the JSON of `admin snapshot list`.
pub(crate) fn snapshot_names(list: &[u8]) -> Result<Vec<String>> {
    let list: Value = serde_json::from_slice(list)?;
    let name = |snapshot: &Value| Some(snapshot["name"].as_str()?.to_owned());
    let names = list["snapshots"].as_array().and_then(|all| all.iter().map(name).collect());
    names.with_context(|| list.to_string())
}

fn cannot_change_the_log(root: &Path) -> Result<()> {
    CHANGES_OF_THE_LOG.iter().try_for_each(|change| fails(root, change, EPERM))
}

fn wait_for(what: &str, has_come: impl Fn() -> Result<bool>) -> Result<()> {
    let came = wait_until(bound(PATIENCE), || has_come().unwrap_or(false));
    ensure!(came || has_come()?, "waited in vain for {what}");
    Ok(())
}

fn shell(dir: &Path, script: &str) -> Result<Output> {
    Ok(Command::new("sh").args(["-ec", script]).current_dir(dir).env("LC_ALL", "C").output()?)
}

/// Returns what the script prints.
fn run(dir: &Path, script: &str) -> Result<String> {
    let output = shell(dir, script)?;
    ensure!(output.status.success(), "{}: {script}: {output:?}", dir.display());
    Ok(String::from_utf8(output.stdout)?)
}

fn fails(dir: &Path, script: &str, error: &str) -> Result<()> {
    let output = shell(dir, script)?;
    let is_told = String::from_utf8_lossy(&output.stderr).contains(error);
    ensure!(is_told && !output.status.success(), "{}: {script}: {output:?}", dir.display());
    Ok(())
}
