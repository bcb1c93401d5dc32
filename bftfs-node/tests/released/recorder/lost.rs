//! Scenes with contents that are lost or damaged.

use bftfs_fs::Errno::EIO;
use bftfs_fs::{Allocation, Operation, ROOT, Sought, Touch};
use bftfs_proto::Digest;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

use super::authors::append;
use super::history::{at, remove, snapshot};
use super::level4::report_4;
use super::script::{
    BLOCK, Script, allocate, copy, create, mkdir, read, redelegate, resize, scatter, unlink, write,
};

/// A salvage at level 3 leaves a file of seven blocks only its second.
pub(super) fn marks(s: &mut Script) {
    let (admin, block) = (s.open(1), u64::from(BLOCK));
    let top = s.file(admin, mkdir(ROOT, "salvaged"));
    let ino = s.file(admin, create(top, "file", 0o666));
    s.succeed(admin, [write(ino, 0, 6 * BLOCK as usize + 100)]);
    let number = snapshot(s, admin, "whole");
    s.adopt(Digest::ZERO, &[0, 2, 3, 4, 5, 6]);
    let admin = s.open(1);
    let refused = [
        read(ino, 0, 1),
        read(ino, 2 * block - 1, 2),
        write(ino, 2 * block - 1, 2),
        write(ino, 6 * block, 99),
        append(ino),
        scatter(ino, 2, 2),
        resize(ino, 1),
        allocate(ino, block - 1, Allocation::Punch),
        allocate(ino, 2 * block - 1, Allocation::Zero { keep_size: true }),
        copy(ino, ino, block),
    ];
    s.refuse(admin, EIO, refused);
    let onto = |length| Operation::Copy {
        ino,
        offset: block,
        target: ino,
        target_offset: 3 * block,
        length,
        touch: Touch::Never,
    };
    s.refuse(admin, EIO, [onto(1)]);
    let whole = [
        Operation::Seek { ino, offset: 0, sought: Sought::Hole },
        write(ino, 6 * block, 100),
        write(ino, 2 * block, BLOCK as usize),
        onto(block),
        Operation::Allocate { ino, offset: 4 * block, length: block, how: Allocation::Punch },
        resize(ino, 5 * block),
        read(ino, block, 5 * BLOCK),
    ];
    s.succeed(admin, whole);
    s.refuse(admin, EIO, at(number, [0, 2, 5].map(|index| read(ino, index * block, 1))));
    s.succeed(admin, [redelegate(top)]);
    let (of, first, end) = (ino, 0, 2);
    s.refuse(
        admin,
        EIO,
        [Operation::Blocks { top, of, first, end }, Operation::FullBlocks { top, of, first, end }],
    );
    s.all(admin, [s.log(0, &[admin.encode(write(ino, 0, 1))], &[top])]);
    s.restore();
    s.succeed(admin, [unlink(top, "file", false), remove(&[number]), Operation::Statfs]);
}

pub(super) fn parked(s: &mut Script) {
    let user = s.open(2);
    let ino = s.file(user, create(ROOT, "damaged", 0o666));
    s.succeed(user, [write(ino, 0, BLOCK as usize)]);
    s.idle(CHECKPOINT_INTERVAL_SEQS, 1000);
    let parks = |s: &mut Script| s.says("lacks", |s| s.lack(user, write(ino, 1, 1)));
    let before = parks(s);
    report_4(s);
    let after = parks(s);
    s.expect(!before && after, &(before, after));
    s.succeed(user, [unlink(ROOT, "damaged", false)]);
}
