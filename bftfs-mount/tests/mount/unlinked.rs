//! Files that are open on one mount while another one removes their last name.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::thread;
use std::time::{Duration, Instant};

use bftfs_fs::{Ino, access};
use bftfs_mount::calls::{OpenHow, Requester, Volume};
use bftfs_mount::session::{Error, Mode};

use crate::backend::direct;
use crate::double::Double;
use crate::kernel::eventually;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};
use crate::timing::bound;
use crate::volume::call;

in_every_setting! {
    a_file_that_another_mount_unlinks_lives_until_it_is_closed,
    a_file_that_another_mount_replaces_lives_until_it_is_closed_on_all,
    an_orphan_is_freed_when_the_session_that_keeps_it_ends,
    many_files_that_another_mount_unlinks_are_freed_soon,
    a_removed_file_takes_no_space_although_a_thread_had_looked_at_it,
    an_open_directory_without_a_name_has_no_links,
}

/// The interval at which the mounts of these tests renew their sessions.
const RENEWAL: Duration = Duration::from_millis(40);

/// Two mounts that renew their sessions, and a file that the second one has open.
fn two_mounts(double: &Double, mode: Mode) -> (Mounted, Mounted, File) {
    let [here, there] = [(); 2].map(|()| {
        let mount = Mounted::new(double, mode);
        call(|then| mount.volume.session().keep(RENEWAL, then)).expect("renewed");
        mount
    });
    fs::write(here.at("f"), b"text").expect("write");
    let open = OpenOptions::new().read(true).write(true).open(there.at("f")).expect("open");
    (here, there, open)
}

fn used(mount: &Mounted) -> u64 {
    rustix::fs::statvfs(mount.path()).map(|stat| stat.f_files - stat.f_ffree).expect("statfs")
}

fn a_removed_file_takes_no_space_although_a_thread_had_looked_at_it(setting: Setting) {
    let double = setting.double();
    let mount = Mounted::new(&double, Mode::Relatime);
    let (before, path) = (used(&mount), mount.at("f"));
    let elsewhere = |work: &(dyn Fn() + Sync)| thread::scope(|scope| drop(scope.spawn(work)));
    let (look, remove) = (|| assert!(path.exists()), || fs::remove_file(&path).expect("unlink"));
    for has_moved_on in [true, false] {
        fs::write(&path, "text").expect("write");
        if has_moved_on {
            look();
        } else {
            elsewhere(&look);
        }
        elsewhere(&remove);
        assert_eq!(used(&mount), before);
    }
}

fn an_open_directory_without_a_name_has_no_links(setting: Setting) {
    let double = setting.double();
    let mount = Mounted::new(&double, Mode::Relatime);
    let [old, new] = ["old", "new"].map(|name| mount.at(name));
    [&old, &new].into_iter().try_for_each(fs::create_dir).expect("mkdir");
    let [replaced, removed] = [&old, &new].map(|path| File::open(path).expect("open"));
    fs::rename(&new, &old).expect("rename");
    assert_eq!(replaced.metadata().expect("fstat").nlink(), 0);
    fs::remove_dir(&old).expect("rmdir");
    assert_eq!(removed.metadata().expect("fstat").nlink(), 0);
}

fn a_file_that_another_mount_unlinks_lives_until_it_is_closed(setting: Setting) {
    for mode in setting.modes() {
        let double = setting.double();
        let (here, there, open) = two_mounts(&double, mode);
        let before = used(&here);
        fs::remove_file(here.at("f")).expect("unlink");
        fs::write(here.at("f"), b"another").expect("write");
        for round in 0..8 {
            thread::sleep(RENEWAL);
            open.write_at(&[b'0' + round; 4], 4).expect("write");
            let mut seen = [0; 8];
            open.read_exact_at(&mut seen, 0).expect("read");
            assert_eq!(&seen[..5], [&b"text"[..], &[b'0' + round]].concat(), "{mode}");
        }
        let attributes = open.metadata().expect("fstat");
        assert_eq!((attributes.nlink(), attributes.len()), (0, 8));
        open.set_len(3).expect("ftruncate");
        assert_eq!(fs::read(there.at("f")).expect("read"), b"another");
        assert_eq!(used(&here), before + 1);
        drop(open);
        eventually("its space is free", || used(&here) == before);
    }
}

fn a_file_that_another_mount_replaces_lives_until_it_is_closed_on_all(setting: Setting) {
    let double = setting.double();
    let (here, there, open) = two_mounts(&double, Mode::Relatime);
    let own = File::open(here.at("f")).expect("open");
    fs::write(there.at("new"), b"new").expect("write");
    let before = used(&here);
    fs::rename(there.at("new"), there.at("f")).expect("rename");
    // First the mount that unlinked it.
    for file in [open, own] {
        thread::sleep(4 * RENEWAL);
        assert_eq!(used(&here), before);
        let mut seen = [0; 4];
        file.read_exact_at(&mut seen, 0).expect("read");
        assert_eq!(&seen, b"text");
    }
    eventually("its space is free", || used(&here) == before - 1);
}

fn an_orphan_is_freed_when_the_session_that_keeps_it_ends(setting: Setting) {
    let double = setting.double();
    let (here, there, open) = two_mounts(&double, Mode::RoLookup);
    let before = used(&here);
    fs::remove_file(here.at("f")).expect("unlink");
    thread::sleep(4 * RENEWAL);
    assert_eq!(used(&here), before);
    there.replicas.lose();
    eventually("its space is free", || used(&here) == before - 1);
    let error = open.read_at(&mut [0; 4], 0).expect_err("gone");
    assert_eq!(error.raw_os_error(), Some(Error::STALE.raw_os_error()));
    let start = Instant::now();
    eventually("the new session is renewed", || there.replicas.renewals() > 0);
    assert!(start.elapsed() < bound(4 * RENEWAL), "{:?}", start.elapsed());
    // The other mount is the clock: a busy machine slows down both.
    let earlier = here.replicas.renewals();
    eventually("it is renewed like the old one", || {
        let (elapsed, own) = (here.replicas.renewals() - earlier, there.replicas.renewals());
        assert!(own >= 25 || elapsed < 4 * 25, "{own} renewals in the time of {elapsed}");
        own >= 25
    });
    fs::write(here.at("g"), b"text").expect("write");
    let open = File::open(there.at("g")).expect("open");
    fs::remove_file(here.at("g")).expect("unlink");
    thread::sleep(4 * RENEWAL);
    open.read_exact_at(&mut [0; 4], 0).expect("read");
}

#[test]
fn a_new_session_is_renewed_without_waiting_for_the_interval() {
    need_fuse!();
    let mount = Mounted::new(&Double::default(), Mode::Strict);
    call(|then| mount.volume.session().keep(Duration::from_hours(24), then)).expect("renewed");
    mount.replicas.lose();
    assert_eq!(mount.replicas.renewals(), 0);
    eventually("a call gets a new session", || fs::write(mount.at("f"), b"").is_ok());
    eventually("that is renewed", || mount.replicas.renewals() > 0);
}

fn many_files_that_another_mount_unlinks_are_freed_soon(setting: Setting) {
    let double = setting.double();
    let (here, there, open) = two_mounts(&double, Mode::RoLookup);
    let before = used(&here);
    for i in 0..700 {
        fs::write(here.at(&format!("g{i}")), b"").expect("write");
    }
    for i in 0..700 {
        fs::remove_file(there.at(&format!("g{i}"))).expect("unlink");
    }
    eventually("their space is free", || used(&here) == before);
    drop(open);
}

/// Another mount removes a name of `mount`. Its `open` file can be read when it has left limbo.
pub(crate) fn outlives_its_removal(double: &Double, mount: &Mounted, name: &str, open: &File) {
    call(|then| mount.volume.session().keep(RENEWAL, then)).expect("renewed");
    let other = Mounted::new(double, Mode::Relatime);
    fs::write(other.at("later"), b"").expect("create");
    let before = used(&other);
    [name, "later"].into_iter().try_for_each(|name| fs::remove_file(other.at(name))).expect("rm");
    // Files leave limbo in order.
    eventually("the later one is freed", || used(&other) < before);
    let mut seen = [0; 4];
    open.read_exact_at(&mut seen, 0).expect("read");
    assert_eq!(&seen, b"text");
}

#[test]
fn an_open_file_whose_unlink_was_lost_is_kept_when_another_mount_unlinks_it() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::writing_behind(&double);
    let top = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
    fs::write(mount.at("new/f"), b"text").expect("write");
    let open = File::open(mount.at("new/f")).expect("open");
    open.sync_all().expect("fsync");
    fs::remove_file(mount.at("new/f")).expect("unlink");
    double.reclaim(top);
    assert!(open.sync_all().is_err());
    outlives_its_removal(&double, &mount, "new/f", &open);
}

const ROOT: Requester = Requester { pid: 0, uid: 0, gid: 0 };

#[test]
fn a_file_opened_while_another_mount_unlinks_it_is_kept_or_stale() {
    let how = OpenHow {
        mask: access::READ,
        truncate: false,
        exclusive: true,
        synced: false,
        keeps_atime: false,
        uses_pages: false,
        keeps_pages: false,
    };
    let double = Double::default();
    // The mounts renew when they are told to, and once more after unlinked files were reported.
    let renew = |volume: &Volume| {
        call(|then| volume.session().keep(Duration::from_secs(1000), then)).expect("renewed");
        thread::sleep(4 * RENEWAL);
    };
    let [here, there] = [(); 2].map(|()| Volume::new(direct(double.clone()), Mode::RoLookup));
    renew(&here);
    renew(&there);
    let (file, handle) = call(|then| here.create(ROOT, 1, b"f", 0o644, how, then)).expect("create");
    here.release(handle);
    let ino = file.ino.0;
    call(|then| there.unlink(ROOT, 1, b"f", then)).expect("unlink");
    renew(&here);
    let handle = call(|then| here.open(ROOT, ino, how, then)).expect("it still exists");
    renew(&there);
    assert_eq!(call(|then| here.read(handle, 0, 4, then)).map(|data| data.len()), Ok(0));
    here.release(handle);
    eventually("it is gone", || call(|then| here.getattr(ROOT, ino, then)).is_err());
    assert_eq!(call(|then| here.open(ROOT, ino, how, then)), Err(Error::STALE));
    assert_eq!(here.session().open_files(), 0);
}
