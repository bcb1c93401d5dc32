//! The recipes of the manual. The scripts in `recipes/` take their commands from the page.
//!
//! They change only the paths. They interrupt and repeat the commands, and attack the files from a
//! second client, also below a hold. A block that no script uses fails a test. The long tests add
//! Samba, restic and the gateway, and run each script through an outage and with mapped ids.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use bftfs_dev::find;

use crate::console;
use crate::lab::with_options;
use crate::tools::run_script;

/// The page, followed by the manual page that continues it, whose examples become blocks.
fn page() -> Result<String> {
    const ROFF: [(&str, &str); 7] = [
        ("\n.EX\n", "\n```\n"),
        ("\n.EE\n", "\n```\n"),
        (r"\-", "-"),
        (r"\(aq", "'"),
        (r"\(ha", "^"),
        (r"\(ti", "~"),
        (r"\e", r"\"),
    ];
    let manual = include_str!("../../scripts/debian/man/bftfs-recipes.7").to_owned();
    let manual = ROFF.into_iter().fold(manual, |text, (roff, plain)| text.replace(roff, plain));
    Ok(console::page("recipes.md")? + &manual)
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("recipes")
}

/// Runs a script on a new cluster. Where it asks for an outage, that lasts so long.
fn follow(script: &str, outage_secs: u32) {
    run(script, outage_secs, "");
}

/// The same where the writer maps its ids, and may use no others.
fn follow_mapped(script: &str) {
    run(script, 0, "100000");
}

fn run(script: &str, outage_secs: u32, first_id: &str) {
    with_options(
        |options| options.clients = vec!["alice".into(), "bob".into()],
        |lab| {
            let printed = lab.cluster.beside("recipes.md");
            fs::write(&printed, page()?)?;
            let mut bash = Command::new("bash");
            bash.current_dir(lab.cluster.beside("."));
            bash.env("PAGE", printed).env("SCRIPTS", scripts());
            bash.env("DEV", find("bftfs-dev")?).env("NODE", find("bftfs-node")?);
            bash.env("SEAL", find("bftfs-seal")?);
            bash.env("OUTAGE_SECS", outage_secs.to_string()).env("FIRST_ID", first_id);
            run_script(&mut bash, &format!(r#". "$SCRIPTS/common.sh"; . "$SCRIPTS/{script}.sh""#))
        },
    );
}

#[test]
fn every_block_of_the_page_is_used() -> Result<()> {
    let mut all = String::new();
    for entry in fs::read_dir(scripts())? {
        all += &fs::read_to_string(entry?.path())?;
    }
    let uses = ["printed '", "recipe '"].into_iter().flat_map(|call| all.split(call).skip(1));
    let keys: Vec<_> = uses.filter_map(|rest| rest.split('\'').next()).collect();
    for block in page()?.split("```").skip(1).step_by(2) {
        ensure!(keys.iter().any(|key| block.contains(key)), "no script uses {block}");
    }
    Ok(())
}

#[test]
fn the_gateway_refuses_other_versions_of_rclone() {
    follow("versions", 0);
}

#[test]
fn a_log_keeps_every_line() {
    follow("logs", 0);
}

#[test]
fn a_log_that_begins_before_its_mount_does_not_go_to_the_local_disk() {
    follow("bare", 0);
}

#[test]
fn evidence_arrives_whole_or_fails_its_audit() {
    follow("evidence", 0);
}

#[test]
fn many_files_arrive_side_by_side() {
    follow("many", 0);
}

#[test]
fn no_replica_stores_a_secret() {
    follow("secret", 0);
}

#[test]
fn rclone_hides_names_and_contents_from_replicas_but_not_from_an_auditor() {
    follow("crypt", 0);
}

#[test]
fn only_expired_files_are_removed() {
    follow("expired", 0);
}

#[test]
fn tar_and_sqlite_keep_all_changes() {
    follow("data", 0);
}

#[test]
fn evidence_arrives_with_mapped_ids() {
    follow_mapped("evidence");
}

mod long {
    use super::{follow, follow_mapped};

    /// Longer than the deadline of `-o soft`.
    const OUTAGE_SECS: u32 = 40;

    /// rsyslog would get over the first timeouts by itself.
    #[test]
    fn a_log_outlasts_an_outage() {
        follow("logs", 100);
    }

    #[test]
    fn the_search_for_expired_files_outlasts_a_directory() {
        follow("vanished", 0);
    }

    #[test]
    fn evidence_outlasts_an_outage() {
        follow("evidence", OUTAGE_SECS);
    }

    #[test]
    fn many_copies_outlast_an_outage() {
        follow("many", OUTAGE_SECS);
    }

    #[test]
    fn age_outlasts_an_outage() {
        follow("secret", OUTAGE_SECS);
    }

    #[test]
    fn rclone_outlasts_an_outage() {
        follow("crypt", OUTAGE_SECS);
    }

    #[test]
    fn tar_and_sqlite_outlast_an_outage() {
        follow("data", OUTAGE_SECS);
    }

    #[test]
    fn samba_takes_uploads_and_shows_previous_versions() {
        follow("samba", OUTAGE_SECS);
    }

    #[test]
    fn a_gateway_keeps_what_it_has_acknowledged() {
        follow("gateway", OUTAGE_SECS);
    }

    #[test]
    fn restic_skips_the_unchanged_files_of_a_snapshot() {
        follow("restic", OUTAGE_SECS);
    }

    #[test]
    fn a_log_keeps_every_line_with_mapped_ids() {
        follow_mapped("logs");
    }

    #[test]
    fn many_files_arrive_with_mapped_ids() {
        follow_mapped("many");
    }

    #[test]
    fn age_keeps_a_secret_with_mapped_ids() {
        follow_mapped("secret");
    }

    #[test]
    fn tar_and_sqlite_work_with_mapped_ids() {
        follow_mapped("data");
    }

    #[test]
    fn samba_takes_uploads_with_mapped_ids() {
        follow_mapped("samba");
    }

    #[test]
    fn a_gateway_works_with_mapped_ids() {
        follow_mapped("gateway");
    }

    #[test]
    fn restic_reads_private_files_with_mapped_ids() {
        follow_mapped("restic");
    }
}
