//! `backup lost` and `backup salvage`: a backup as the source of [`crate::tools::salvage`].

use std::io::{self, ErrorKind};
use std::process::ExitCode;

use bftfs_node_server::certified::Certified;
use bftfs_proto::message::StateRoot;
use bftfs_state::Tree;

use super::packs::{Packs, read_list};
use crate::tools::migrate::Replayed;
use crate::tools::salvage::{Damaged, Remains, Unread, Wanted};
use crate::tools::scratch::ScratchError;

/// The signatures of the backup must have been checked.
pub(super) fn salvage(
    backup: &Certified,
    packs: Packs,
    wanted: Wanted<'_>,
) -> anyhow::Result<ExitCode> {
    // Their blocks would count as missing.
    for (name, why) in &packs.unusable {
        match read_list(&packs.folder, name, 0) {
            Ok(_) => anyhow::bail!("{why}, but now it can: run the command again"),
            Err(why) if may_pass(&why) => return Err(why),
            Err(_) => {}
        }
    }
    let remains = Remains::new(move |digest| {
        packs.read(digest).map_err(|why| match packs.folder.check_reachable() {
            Err(outage) => Unread::Failed(outage.into()),
            Ok(()) if may_pass(&why) => Unread::Failed(why),
            Ok(()) => Unread::Lost(format!("{why:#}")),
        })
    });
    let StateRoot { service, time, seq, .. } = backup.root;
    let tree = Tree::open_paged(service, remains.clone(), None);
    let tree = tree.map_err(|why| remains.refusal(&why))?;
    let state = Replayed { tree, time, seq, last_vote: seq };
    let (twin, left_out) = (None, [].into());
    Damaged { state, twin, left_out, cluster: backup.cluster, remains }.salvage(wanted)
}

/// Whether a failure says nothing about the bytes of a pack. One that was listed and is not found
/// may be on a disk that was unmounted.
fn may_pass(why: &anyhow::Error) -> bool {
    use ErrorKind::{NotConnected, NotFound, PermissionDenied, StaleNetworkFileHandle, TimedOut};
    let kinds = [NotConnected, NotFound, PermissionDenied, StaleNetworkFileHandle, TimedOut];
    let mut causes = why.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    why.is::<ScratchError>() || causes.any(|cause| kinds.contains(&cause.kind()))
}
