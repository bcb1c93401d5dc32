//! Whether the copy of the state that one replica has may be destroyed.
//!
//! The word of any other replica stops that, and so does its silence. A faulty replica could thus
//! stop everything, so the operator may have one ignored. At least f+1 others are still heard, of
//! which one is correct.

use std::collections::BTreeMap;

use anyhow::ensure;
use bftfs_proto::message::Condition;
use bftfs_proto::types::ReplicaId;

use crate::tools::admin::connection::conditions::Said;

/// The damage that a replica knows of.
pub(super) fn damage(id: ReplicaId, said: &Said) -> Option<String> {
    match said {
        Said::Condition(Condition { lacking_blocks: blocks @ 1.., .. }) => {
            Some(format!("replica {id} lacks at least {blocks} blocks"))
        }
        Said::Condition(Condition { bucket_fails: true, .. }) => {
            Some(format!("replica {id} cannot read from its bucket"))
        }
        Said::Condition(Condition { needs_scrub: true, .. }) => Some(format!(
            "replica {id} has had damage, and may have more (run `bftfs-node scrub` there until a \
             pass finds nothing new, or wait for its own passes, unless their rate is 0)"
        )),
        Said::Condition(_) | Said::Nothing | Said::CannotTell => None,
    }
}

/// Checks that these replicas have whole copies, for all they know. Returns warnings.
pub(super) fn check(
    answers: &BTreeMap<ReplicaId, Said>,
    ignored: Option<ReplicaId>,
) -> anyhow::Result<Vec<String>> {
    let (mut doubts, mut warnings) = (Vec::new(), Vec::new());
    for (&id, said) in answers {
        let doubt = match said {
            Said::Nothing | Said::CannotTell => {
                Some(format!("replica {id} does not say whether it lacks blocks"))
            }
            Said::Condition(Condition { has_state: false, .. }) => {
                Some(format!("replica {id} has not stored the state yet"))
            }
            Said::Condition(_) => damage(id, said),
        };
        if ignored == Some(id) {
            warnings.extend(doubt.map(|doubt| format!("{doubt}, which is ignored")));
        } else {
            doubts.extend(doubt);
        }
    }
    ensure!(
        doubts.is_empty(),
        "{}. Another host may have the last copy, so no further one is wiped. Keep the former \
         objects of refreshed replicas too. See `bftfs-node status` there, and run the round again \
         when that is mended. If you think that one replica lies, name it with `--ignore ID`",
        doubts.join("; ")
    );
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Condition = Condition {
        has_state: true,
        lacking_blocks: 0,
        bucket_fails: false,
        needs_scrub: false,
        stored_bytes: 0,
        cold: None,
    };
    const DOUBTS: [(Said, &str); 5] = [
        (Said::Condition(Condition { needs_scrub: true, ..WHOLE }), "has had damage"),
        (Said::Condition(Condition { lacking_blocks: 1, ..WHOLE }), "lacks at least 1 blocks"),
        (Said::Condition(Condition { bucket_fails: true, ..WHOLE }), "cannot read from its bucket"),
        (Said::Condition(Condition { has_state: false, ..WHOLE }), "has not stored the state"),
        (Said::Nothing, "does not say"),
    ];

    /// Replicas 1 to 3 say this.
    fn checked(all: [Said; 3], ignored: Option<u32>) -> Result<Vec<String>, String> {
        let answers = (1..).map(ReplicaId).zip(all).collect();
        check(&answers, ignored.map(ReplicaId)).map_err(|why| why.to_string())
    }

    #[test]
    fn the_doubt_of_one_replica_stops_a_round_and_names_the_option() {
        let whole = Said::Condition(WHOLE);
        assert_eq!(checked([whole; 3], None), Ok(Vec::new()));
        for (said, words) in DOUBTS {
            let why = checked([whole, said, whole], None).unwrap_err();
            assert!(why.starts_with(&format!("replica 2 {words}")), "{why}");
            assert!(why.contains("--ignore") && why.contains("Keep the former objects"), "{why}");
        }
    }

    #[test]
    fn only_the_named_replica_is_ignored() {
        let whole = Said::Condition(WHOLE);
        for (said, words) in DOUBTS {
            let warnings = checked([whole, said, whole], Some(2)).unwrap();
            assert!(matches!(&warnings[..], [only] if only.contains(words)), "{warnings:?}");
            let why = checked([whole, said, said], Some(2)).unwrap_err();
            assert!(why.starts_with("replica 3") && !why.contains("replica 2"), "{why}");
        }
    }
}
