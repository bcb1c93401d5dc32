//! Programs that follow `docs/library.md` of 0.5.0 must keep compiling. Never change this code.

use std::error::Error;
use std::io::{self, BufRead as _, BufReader};
use std::time::Duration;

use bftfs_client::{Cause, Credentials, File, Files, LockMode, OpenOptions, Operation, Response};

type Outcome = Result<(), Box<dyn Error>>;

const _: fn(&[String; 4]) -> Outcome = |[cluster, certificate, key, line]| {
    let files = Files::connect(cluster, certificate, key)?;
    files.append("/journal.log", format!("{line}\n"))?;
    print!("{}", String::from_utf8_lossy(&files.read("/journal.log")?));
    Ok(())
};

const _: fn(&Files) -> io::Result<()> = |files| {
    let log = files.open("/shared.log", OpenOptions::new().read(true).append(true).create(true))?;
    log.lock()?;
    let count = io::read_to_string(&log)?.lines().count() + BufReader::new(&log).lines().count();
    log.append(format!("{} checked\n", count + 1))?;
    log.unlock()?;
    Ok(log.close()?)
};

const _: fn(&Files) -> Outcome = |files| {
    let files = files.as_user(Credentials { uid: 7, gid: 7, groups: Vec::new() });
    files.create_dir("/d")?;
    files.write("/d/a", files.read_at("/journal.log", 0, 9)?)?;
    files.rename("/d/a", "/d/b")?;
    for entry in files.list("/d")? {
        println!("{:?}", entry.name);
    }
    match files.ask(Operation::Getattr { ino: files.metadata("/d/b")?.ino }) {
        Ok(Response::Attributes(attributes)) => println!("{}", attributes.size),
        Err(Cause::NoAnswer(_)) => println!("no quorum"),
        _ => {}
    }
    files.remove_file("/d/b")?;
    Ok(files.remove_dir("/d")?)
};

const _: fn(&File, Duration) -> Outcome = |file, wait| {
    file.lock_shared()?;
    file.try_lock()?;
    file.lock_within(LockMode::Exclusive, wait)?;
    file.lock_range(0..9, LockMode::Shared)?;
    file.try_lock_range(9.., LockMode::Exclusive)?;
    Ok(file.lock_range_within(.., LockMode::Exclusive, wait)?)
};
