//! `backup lost` and `backup salvage`: a backup as the source of [`crate::tools::salvage`].

use std::process::ExitCode;

use bftfs_node_server::certified::Certified;
use bftfs_proto::message::StateRoot;
use bftfs_state::Tree;

use super::packs::Packs;
use super::unchecked::is_unchecked;
use crate::tools::migrate::Replayed;
use crate::tools::salvage::{Damaged, Remains, Unread, Wanted};
use crate::tools::scratch::ScratchError;

/// The signatures of the backup must have been checked.
pub(super) fn salvage(
    backup: &Certified,
    packs: Packs,
    skip_refused: bool,
    wanted: Wanted<'_>,
) -> anyhow::Result<ExitCode> {
    // Their blocks would count as missing.
    for pack in packs.all.iter().filter(|pack| pack.size.is_none() && pack.refusal().is_none()) {
        if let Some((_, why)) = pack.faults.first()
            && pack.files.read_list(&packs.folder, true).1.is_empty()
        {
            anyhow::bail!("{why:#}, but now it can: run the command again");
        }
    }
    // No option does without a page.
    if let Some(why) =
        packs.each_block(backup.root.service, |_, _| Ok(())).err().filter(is_unchecked)
    {
        return Err(why.context("cannot tell what is lost"));
    }
    let remains = Remains::new(move |digest| {
        packs.read(digest).map_err(|why| match packs.folder.check_reachable() {
            Err(outage) => Unread::Failed(outage.into()),
            Ok(()) if why.is::<ScratchError>() => Unread::Failed(why),
            Ok(()) if is_unchecked(&why) && !skip_refused => Unread::Failed(anyhow::anyhow!(
                "{why:#}. It may be intact. To count it as lost, add --skip-refused"
            )),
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
