//! Rescues of a holder whose log never reaches the file service.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use bftfs_file_client::{
    AgreementClient, BehindSettings, ClientHost, FileClient, FileOutput, HostOutput,
};
use bftfs_fs::{Call, Credentials, FileSystem, Ino, LEVEL, Operation, ROOT, RenameMode, Response};
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{ClientInput, ClientOutput, How};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, Mono, Now, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;
use rustix::fs::{Mode, OFlags, openat};

use super::*;

const NOW: Now = Now { mono: Mono(1), wall: Wall(1 << 60) };
const CONTEXT: Context =
    Context { client: ClientId(1), session: SessionId(1), time: NOW.wall, seq: Seq(0) };

/// Replicas that answer at once, and a cache that has all their answers.
struct Replicas {
    service: FileSystem,
    tree: Tree,
    outputs: VecDeque<ClientOutput>,
}

impl AgreementClient for Replicas {
    fn handle(&mut self, _: Now, input: ClientInput) {
        let ClientInput::Submit { ticket, operation, .. } = input else { return };
        let result = self.service.execute(&mut self.tree, &CONTEXT, &operation, &mut Vec::new());
        self.outputs.push_back(ClientOutput::Complete { ticket, result: Ok(result.to_bytes()) });
    }

    fn poll_output(&mut self) -> Option<ClientOutput> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Mono> {
        None
    }

    fn lookup(&mut self, _: Mono, key: &Bytes) -> Option<Bytes> {
        Some(self.service.query(&self.tree, &CONTEXT, key)?.result.to_bytes())
    }

    fn read_cache(&mut self, _: Mono, _: &mut dyn FnMut(&mut dyn CacheView) -> bool) {}
}

struct Holder {
    host: ClientHost<Replicas>,
    top: Ino,
}

impl Holder {
    fn new() -> Self {
        let (service, mut tree) = (FileSystem::new(1 << 34, 1 << 20), Tree::new());
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let (commit_nanos, patience_nanos, bytes_max) = (1 << 40, 1 << 40, 1 << 30);
        let settings = BehindSettings {
            write_behind: true,
            delegates: true,
            commit_nanos,
            patience_nanos,
            bytes_max,
        };
        let replicas = Replicas { service, tree, outputs: VecDeque::new() };
        let host = ClientHost::new(replicas, FileClient::new(settings), u64::MAX);
        let mut holder = Self { host, top: ROOT };
        holder.call(Operation::Null);
        holder.top = holder.mkdir(ROOT, b"top");
        holder
    }

    /// No time passes, so the log is not sent.
    fn call(&mut self, operation: Operation) -> Response {
        let call = (Call { credentials: Credentials::default(), operation }, How::Ordered);
        let mut answer = self.host.with_files(NOW, |files, of| files.submit(NOW, 1, call, of));
        while let Some(output) = self.host.poll_output(NOW) {
            if let HostOutput::Files(FileOutput::Complete { result, .. }) = output {
                answer = result.ok();
            }
        }
        answer.expect("an answer").unwrap()
    }

    fn make(&mut self, operation: Operation) -> Ino {
        let Response::Attributes(made) = self.call(operation) else { panic!("no attributes") };
        made.ino
    }

    fn mkdir(&mut self, parent: Ino, name: &[u8]) -> Ino {
        self.make(Operation::Mkdir { parent, name: name.to_vec().into(), mode: 0o755 })
    }

    fn file(&mut self, parent: Ino, name: &[u8], mode: u32, offset: u64) -> Ino {
        let (name, exclusive, truncate) = (name.to_vec().into(), true, false);
        let ino = self.make(Operation::Create { parent, name, mode, exclusive, mask: 0, truncate });
        self.call(Operation::Write { ino, offset, append: false, data: "text".into() });
        ino
    }

    fn lose(mut self) -> Box<Rescue> {
        self.host.with_files(NOW, |files, cache| files.abandon(NOW.mono, cache));
        let mut outputs = std::iter::from_fn(|| self.host.poll_files());
        let rescue = outputs.find_map(|output| match output {
            HostOutput::Files(FileOutput::Rescue(rescue)) => Some(rescue),
            _ => None,
        });
        rescue.expect("changes were not sent")
    }
}

fn write(rescue: &Rescue, place: &Path) -> PathBuf {
    let places = RescuePlaces { all: Vec::new(), mountpoint: "/mnt".into() };
    attempt::save(rescue, place, &places).unwrap()
}

#[test]
fn each_change_is_listed_with_the_paths_of_its_time() {
    let (mut holder, place) = (Holder::new(), tempfile::tempdir().unwrap());
    let top = holder.top;
    let (a, b) = (holder.mkdir(top, b"a"), holder.mkdir(top, b"b"));
    holder.file(a, b"f", 0o644, 0);
    let linked = holder.file(b, b"f", 0o644, 0);
    holder.call(Operation::Unlink { parent: a, name: "f".into(), keep: false });
    let mut rename = |parent, from: &'static str, to: &'static str, mode| {
        let (name, new_parent, new_name) = (from.into(), parent, to.into());
        holder.call(Operation::Rename { parent, name, new_parent, new_name, mode, keep: false });
    };
    rename(top, "a", "b", RenameMode::Exchange);
    rename(b, "f", "g", RenameMode::Replace);
    rename(top, "a", "c", RenameMode::Replace);
    let last = holder.file(b, b"h", 0o644, 0);
    holder.call(Operation::Link { ino: last, parent: b, name: "i".into() });
    holder.call(Operation::Write { ino: linked, offset: 4, append: false, data: "s".into() });
    let list = fs::read_to_string(write(&holder.lose(), place.path()).join("changes.txt")).unwrap();
    let changes: Vec<&str> =
        list.lines().filter_map(|l| Some(l.split_once(" uid 0 ")?.1)).collect();
    let expected = [
        r#"create "b/f", mode 0644"#,
        r#"write "b/f", 4 bytes at 0"#,
        r#"unlink "a/f""#,
        r#"rename "a" to "b", Exchange"#,
        r#"rename "a/f" to "a/g", Replace"#,
        r#"rename "a" to "c", Replace"#,
        r#"create "c/h", mode 0644"#,
        &format!("write inode {}, 4 bytes at 0", last.0),
        &format!(r#"link "c/i" to inode {}"#, last.0),
        r#"write "c/g", 1 bytes at 4"#,
    ];
    assert_eq!(changes[4..], expected);
}

#[test]
fn files_are_saved_whatever_their_names_and_sizes_are() {
    // A tmpfs would take the vast file in one piece.
    let (mut holder, place) = (Holder::new(), tempfile::tempdir_in("/var/tmp").unwrap());
    let (top, long) = (holder.top, [b'n'; 255]);
    holder.file(top, b"a\n\xff\"b", 0o6751, 0);
    holder.file(top, b"sparse", 0, 1 << 30);
    let vast = holder.file(top, b"vast", 0o644, 1 << 62);
    let nameless = holder.file(top, b"gone", 0o644, 0);
    holder.call(Operation::Unlink { parent: top, name: "gone".into(), keep: true });
    holder.call(Operation::Symlink { parent: top, name: "link".into(), target: "/etc".into() });
    let deep = (0..20).fold(top, |parent, _| holder.mkdir(parent, &long));
    holder.file(deep, &long, 0o644, 0);
    let saved = write(&holder.lose(), place.path());

    assert_eq!(fs::metadata(&saved).unwrap().mode() & 0o7777, 0o700);
    let odd = saved.join(OsStr::from_bytes(b"files/a\n\xff\"b"));
    assert_eq!(fs::read(&odd).unwrap(), b"text");
    assert_eq!(fs::metadata(&odd).unwrap().mode() & 0o7700, 0o700);
    let (sparse, mut end) = (File::open(saved.join("files/sparse")).unwrap(), [0; 5]);
    assert_eq!((sparse.read_at(&mut end, 1 << 30).unwrap(), &end), (4, b"text\0"));
    assert!(sparse.metadata().unwrap().blocks() < 1 << 14, "the hole takes no room");
    let whole = File::open(saved.join("files/vast")).unwrap();
    let piece = File::open(saved.join(format!("inodes/{}+{}", vast.0, 1_u64 << 62)));
    let (file, offset) = piece.map_or((whole, 1 << 62), |piece| (piece, 0));
    assert_eq!((file.read_at(&mut end, offset).unwrap(), &end), (4, b"text\0"));
    assert_eq!(fs::read(saved.join(format!("inodes/{}", nameless.0))).unwrap(), b"text");
    assert!(!saved.join("files/link").is_symlink());
    let enter = |at, _| openat(at, &long[..], OFlags::RDONLY, Mode::empty()).unwrap().into();
    let deep: File = (0..21).fold(File::open(saved.join("files")).unwrap(), enter);
    assert_eq!(io::read_to_string(deep).unwrap(), "text");

    let list = fs::read_to_string(saved.join("changes.txt")).unwrap();
    let changes: Vec<&str> =
        list.lines().filter_map(|l| Some(l.split_once(" uid 0 ")?.1)).collect();
    assert_eq!(changes[0], r#"create "a\n\xFF\"b", mode 6751"#);
    assert_eq!(changes[3], r#"write "sparse", 4 bytes at 1073741824"#);
    assert_eq!(changes[7], format!("write inode {}, 4 bytes at 0", nameless.0));
    assert_eq!(changes[8..10], [r#"unlink "gone""#, r#"symlink "link" to "/etc""#]);
    assert_eq!(changes.len(), 32);
}

#[test]
fn no_name_and_no_link_leads_out_of_the_directory() {
    let outside = tempfile::tempdir().unwrap();
    let inside = outside.path().join("inside");
    fs::create_dir(&inside).unwrap();
    symlink("..", inside.join("up")).unwrap();
    symlink("../x", inside.join("dangling")).unwrap();
    let top = File::open(&inside).unwrap();
    for path in [&[&b".."[..], b"x"][..], &[b"../x"], &[b"up", b"x"], &[b"dangling"]] {
        assert!(files::create(&top, path, 0).is_err(), "{path:?}");
    }
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
}

#[test]
fn what_cannot_be_saved_is_kept_until_a_place_outside_the_mount_works() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path().canonicalize().unwrap();
    let [mountpoint, link, first, second] = ["mnt", "link", "1", "2"].map(|name| here.join(name));
    fs::create_dir(&mountpoint).unwrap();
    symlink("mnt", &link).unwrap();
    [&first, &second].into_iter().for_each(|place| fs::write(place, "no directory").unwrap());
    let all = vec![link.join("a"), here.join("new/../mnt/b"), first, second.clone()];
    let rescuer = Rescuer::start(RescuePlaces { all, mountpoint: mountpoint.clone() }).unwrap();
    let mut holder = Holder::new();
    holder.file(holder.top, b"file", 0o644, 0);
    rescuer.save(holder.lose());
    rescuer.retry().recv().unwrap();
    assert_eq!((rescuer.status().unsaved, fs::read_dir(mountpoint).unwrap().count()), (1, 0));

    fs::remove_file(&second).unwrap();
    rescuer.retry().recv().unwrap();
    let RescueStatus { directories, unsaved } = rescuer.status();
    assert_eq!((unsaved, directories.len()), (0, 1));
    assert!(Path::new(&directories[0]).starts_with(second));
    assert_eq!(fs::read(Path::new(&directories[0]).join("files/file")).unwrap(), b"text");
}

#[test]
fn the_default_place_depends_on_the_user() {
    let default = |is_root, state: &str| {
        let variable = |name: &str| Some(if name == "HOME" { "/home/a" } else { state }.into());
        places::default(is_root, variable).unwrap()
    };
    assert_eq!(default(true, ""), Path::new("/var/lib/bftfs-rescue"));
    assert_eq!(default(false, ""), Path::new("/home/a/.local/state/bftfs-rescue"));
    assert_eq!(default(true, "/state"), Path::new("/state/bftfs-rescue"));
}
