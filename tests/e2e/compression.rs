//! Mounts with `-o compress`.

use anyhow::ensure;
use bftfs_dev::MountMode;

use crate::lab::with_cluster;
use crate::tools::bash;

/// Writes 4 MiB in all, into a delegated directory and outside it.
const TEXT: &str = r"
    seq -f 'session %.0f was opened for the user root by the user admin' 50000 >text
    truncate -s 2M text; mkdir a/d
    for it in d/log log; do dd if=text of=a/$it bs=256k conv=fsync; cmp text b/$it; done
";

const MIXED: &str = r"
    head -c 1M /dev/urandom | cat text - text >mixed; mkdir a/e
    for it in e/mixed mixed; do dd if=mixed of=a/$it bs=10k conv=fsync; cmp mixed b/$it; done
";

#[test]
fn text_takes_a_third_of_the_bytes_and_all_contents_arrive() {
    with_cluster(4, |lab| {
        let a = lab.mount_with("a", MountMode::Relatime, &["-ocompress,async_append"])?;
        let _b = lab.mount("b", MountMode::Strict)?;
        bash(lab, TEXT)?;
        let sent = a.counters()?.bytes_sent;
        ensure!(sent < 4 * (4 << 20) / 3, "{sent} bytes were sent");
        bash(lab, MIXED)
    });
}
