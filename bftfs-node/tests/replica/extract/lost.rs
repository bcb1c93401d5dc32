//! `backup lost` and `backup salvage`.

use bftfs_fs::RenameMode;

use super::*;
use crate::salvage::flip;

fn command(verb: &str) -> String {
    format!("{} backup {verb} kept --signed-by trusted", env!("CARGO_BIN_EXE_bftfs-node"))
}

#[test]
fn every_name_of_lost_contents_is_listed_with_its_snapshots() {
    let mut made = Made::new();
    let dir = made.mkdir(ROOT, "d");
    let linked = made.create(dir, "linked", &noise(40_000));
    made.create(ROOT, "intact", &noise(5000));
    made.create(ROOT, "removed", &noise(1000));
    let rewritten = made.create(ROOT, "rewritten", &noise(2000));
    made.snapshot("one");
    made.write(rewritten, 0, &[1; 2000]);
    made.link(linked, ROOT, "two\nlines");
    made.snapshot("two");
    made.unlink(ROOT, "removed");
    let (name, new_name, mode) = ("d".into(), "e".into(), RenameMode::Replace);
    made.execute(Operation::Rename {
        parent: ROOT,
        name,
        new_parent: ROOT,
        new_name,
        mode,
        keep: false,
    });
    let open = made.create(ROOT, "open", &noise(3000));
    made.execute(Operation::Unlink { parent: ROOT, name: "open".into(), keep: true });
    let pack = made.back_up();
    assert_eq!(made.run(&command("lost")), "no file has lost contents\n");
    made.run(&(command("salvage") + " --out whole"));

    assert!([40_000, 1000, 2000, 3000].iter().all(|len| flip(&pack, &noise(*len))));
    let expected = [
        &format!("inode {open}, which has no name: 3000 of 3000 bytes lost"),
        "/d/linked: 32768 of 40000 bytes lost, only in 2 snapshots from one to two",
        "/e/linked: 32768 of 40000 bytes lost",
        "/removed: 1000 of 1000 bytes lost, only in 2 snapshots from one to two",
        "/rewritten: 2000 of 2000 bytes lost, only in snapshot one",
        "/two\\x0alines: 32768 of 40000 bytes lost, also in snapshot two",
    ];
    for (line, status) in [(command("lost"), 1), (command("salvage") + " --out archive", 3)] {
        let [out, _] = made.shell(&line, status);
        assert!(out.lines().take_while(|it| !it.starts_with("first cause")).eq(expected), "{out}");
    }

    assert!(flip(&pack, b"rewritten"));
    made.assert_fails(&(command("salvage") + " --out none"), &["metadata", "backup extract"]);
    made.shell(&command("lost"), 2);
    assert!(!made.path("none").exists());
}

#[test]
fn a_pack_that_cannot_be_opened_for_a_while_is_not_lost() {
    let mut made = Made::new();
    made.create(ROOT, "f", &noise(1000));
    let pack = made.back_up();
    let pack = pack.strip_prefix(made.path("")).unwrap().display();
    let lost = |how: &str| format!("strace -o trace -P {pack} -e openat {how} {}", command("lost"));
    made.run(&lost(""));
    let opens: u32 = made.run("grep -c openat trace").trim().parse().unwrap();
    for when in 1..=opens {
        made.shell(&lost(&format!("--inject=openat:error=EACCES:when={when}")), 2);
    }
}
