//! Reads what the cluster has in the end, and has the ledger judge it.

use std::collections::BTreeSet;

use bftfs_fs::{Errno, FileType, Ino, Operation, Response, Touch};

use crate::handles::process::{Failed, Process, Returns};

use super::ledger::{Circumstances, Found, Ledger, Part};
use super::writer::{BULK_COPIES, FIRST_MODE, LABEL, PLACES, copies_of};

/// The records that one read returns.
const RECORDS_MAX: u32 = bftfs_fs::READ_BYTES_MAX / 8;

pub(super) async fn run(me: &Process<'_>, ledger: &Ledger, keeps_records: bool) -> Returns {
    let (mut found, mut inos) = (Found::default(), BTreeSet::new());
    let parts = ledger.parts();
    for part in &parts {
        let Part::Name(parent, name) = part else { continue };
        let ino = match me.lookup(*parent, name.clone()).await {
            Err(Failed::With(Errno::ENOENT | Errno::ESTALE)) => None,
            ino => Some(ino?),
        };
        found.values.insert(part.clone(), ino.map_or(0, |ino| ino.0));
        inos.extend(ino);
    }
    for ino in inos {
        read_file(me, ino, parts.contains(&Part::End(ino)), &mut found).await?;
    }
    let mut kernel = me.kernel();
    let (troubles, mounts) = (&kernel.troubles, &kernel.mounts[..]);
    match ledger.judge(&found, &Circumstances { troubles, mounts, keeps_records }) {
        Ok(cases) => kernel.cases.extend(cases),
        Err(violation) => kernel.fail(violation),
    }
    Ok(())
}

async fn read_file(me: &Process<'_>, ino: Ino, is_log: bool, found: &mut Found) -> Returns {
    let attributes = me.stat(ino).await?;
    if attributes.kind != FileType::Regular {
        return Ok(());
    }
    found.values.insert(Part::Mode(ino), (attributes.mode ^ FIRST_MODE).into());
    let label = match me.plain(Operation::Getxattr { ino, name: LABEL.into() }).await {
        Ok(Response::Data(label)) => label.to_bytes().first_chunk().copied(),
        Err(Failed::With(Errno::ENODATA)) => None,
        other => panic!("{:?} in place of an extended attribute", other?),
    };
    found.values.insert(Part::Label(ino), label.map_or(0, u64::from_le_bytes));
    let file = me.open(ino, false).await?;
    let records = me.read(file, 0..RECORDS_MAX, Touch::Never).await?;
    me.close(file.open).await;
    let is_whole = if is_log {
        let runs = || records.chunk_by(|one, next| one == next);
        let repeated = |run: &[u64]| vec![run[0]; run.len() / copies_of(run[0]).max(1)];
        found.logs.insert(ino, runs().flat_map(repeated).collect());
        runs().all(|run| run.len().is_multiple_of(copies_of(run[0])))
    } else {
        let value = |place: u32| records.get(place as usize).copied().unwrap_or(0);
        found.values.extend((0..=PLACES).map(|place| (Part::Place(ino, place), value(place))));
        let bulk = records.get(PLACES as usize..).unwrap_or_default();
        bulk.is_empty() || bulk == vec![bulk[0]; BULK_COPIES as usize]
    };
    me.require(is_whole, || format!("I63: file {ino} has a part of a write"));
    Ok(())
}
