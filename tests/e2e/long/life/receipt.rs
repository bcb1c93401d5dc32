//! `docs/receipts.md`: two organisations sign, and an outsider checks the record against that.

use anyhow::{Context as _, Result};

use super::Life;
use super::users::AUDITOR;
use crate::joint::{EAST, NEWCOMER};

const CHECKER: &str = include_str!("../../../../scripts/bftfs-check-receipt");

const SIGN: &str = r#"
    key=/etc/bftfs/receipt.key
    ssh-keygen -q -t ed25519 -N '' -f $key
    echo "$me $(cut -d' ' -f1,2 $key.pub)" >>signers
    bftfs-node admin receipt $snapshot /audit --out receipt-$me --sign $key --signer $me"#;

const CHECK: &str = r#"
    id=$(sed -n 's/^id = "\(.*\)"/\1/p' /etc/bftfs/cluster.toml)
    check() { bash -c "$CHECKER" bftfs-check-receipt signers 2 $id receipt-east copy; }
    cp receipt-centre/centre.sig receipt-east
    cp -a record-$snapshot/audit copy
    check | grep 'signed by centre east'
    echo forged >>copy/log
    fails REFUSED check"#;

impl Life<'_> {
    pub(super) fn prove_log(&self) -> Result<()> {
        let snapshot = self.recorded.last().context("no snapshot")?;
        for (host, name) in [(NEWCOMER, "centre"), (EAST, "east")] {
            self.bash(host, &format!("snapshot={snapshot} me={name}{SIGN}"))?;
        }
        let checker = CHECKER.replace('\'', r"'\''");
        self.bash(AUDITOR, &format!("snapshot={snapshot} CHECKER='{checker}'{CHECK}"))
    }
}
