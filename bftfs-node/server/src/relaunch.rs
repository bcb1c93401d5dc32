//! What a running replica does when it cannot read a page or its index: it starts itself again. To
//! the protocol that is a crash.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, exit};

use bftfs_ops::log::complain;
use bftfs_state::{Digest, OpenError};
use bftfs_store::Fatal;

/// Names the block for the next run. A file could not be written to a failing disk.
const VARIABLE: &str = "BFTFS_UNREADABLE_BLOCK";

/// The block because of which the last run has ended.
pub(crate) fn unreadable_block() -> Option<Digest> {
    Some(Digest(blake3::Hash::from_hex(env::var(VARIABLE).ok()?).ok()?.into()))
}

/// For a replica that can fetch a page from others.
pub(crate) fn among_others(fatal: &Fatal) -> ! {
    match fatal {
        Fatal::Page(OpenError::Missing(block) | OpenError::Mismatch(block)) => {
            relaunch(&format!("block {block} of the metadata is damaged"), Some(*block))
        }
        Fatal::Page(OpenError::Malformed { .. }) | Fatal::Index { .. } => alone(fatal),
    }
}

/// For one that cannot.
pub(crate) fn alone(fatal: &Fatal) -> ! {
    match fatal {
        Fatal::Index { why, is_discarded: true } => relaunch(why, None),
        Fatal::Index { why, .. } => stop(&format!("{why}. Repair the disk")),
        Fatal::Page(error) => stop(&format!(
            "the metadata is damaged, and no other replica can repair it: {error}. `bftfs-node \
             verify` names the file. Put back a copy of it, or use `bftfs-node restore`"
        )),
    }
}

fn relaunch(why: &str, block: Option<Digest>) -> ! {
    complain(&format!("bftfs-node: {why}, so the replica restarts and repairs that"));
    let block = block.map(|block| blake3::Hash::from(block.0).to_string()).unwrap_or_default();
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let run =
        |program| Command::new(program).arg0(name).args(arguments).env(VARIABLE, block).exec();
    // An upgrade may have replaced the file. The link still works, but renames the process.
    let program = env::current_exe().ok().filter(|program| program.exists());
    let error = run(program.unwrap_or_else(|| "/proc/self/exe".into()));
    stop(&format!("its program cannot be run: {error}. Start it again"))
}

fn stop(why: &str) -> ! {
    complain(&format!("bftfs-node: the replica stops: {why}"));
    exit(1)
}
