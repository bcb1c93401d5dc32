//! The status page, as a browser shows it.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::admin::admin;
use crate::lab::{with_cluster, with_more_options};
use crate::timing::bound;

/// Time in which a replica is ready after a start.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where browsers of this kind are called so.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

#[test]
fn the_page_shows_every_replica_and_how_many_may_fail() {
    with_cluster(4, |lab| {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let programs =
            with_more_options("bftfs-node", &format!("--http {port} --organisation 2=south"))?;
        lab.cluster.install(0, Some(programs.path()))?;
        lab.cluster.restart(0)?;
        let (address, profile) = (format!("http://127.0.0.1:{port}/"), lab.directory("browser")?);
        let shows = |texts: &[&str]| {
            let deadline = Instant::now() + bound(PATIENCE);
            loop {
                let page = browse(&address, &profile)?;
                let rows = page.matches("<tr><td").count();
                if rows == 4 && texts.iter().all(|text| page.contains(text)) {
                    return Ok(());
                }
                ensure!(Instant::now() < deadline, "the page does not show {texts:?}: {page}");
            }
        };
        admin(lab, &["retain", "<b>", "--for", "7y"])?;
        admin(lab, &["snapshot", "schedule", "daily", "--every", "1d", "--keep", "1w"])?;
        shows(&[
            ">/&lt;b&gt;: 7y<",
            "the newest is daily-2",
            ">daily: every 1d, kept for 7d",
            "dev as replica 0 sees it",
            ". 1 replica may fail<",
            ">primary<",
            ">itself<",
            ">2 (south)<",
        ])?;
        lab.cluster.kill(2)?;
        lab.cluster.kill(3)?;
        shows(&["class=\"bad\">No quorum", ">replica 3 is not connected"])
    });
}

/// The page after its scripts have run for some seconds.
fn browse(address: &str, profile: &Path) -> Result<String> {
    let there = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    let browser = BROWSERS.into_iter().find(there).context("install chromium")?;
    let mut browser = Command::new(browser);
    browser.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]);
    browser.args(["--disable-background-networking", "--disable-component-update"]);
    browser.args(["--disable-sync", "--virtual-time-budget=3000", "--dump-dom"]);
    // Chromium refuses its sandbox to root, and these tests need root.
    browser.arg("--no-sandbox").arg(format!("--user-data-dir={}", profile.display())).arg(address);
    let output = browser.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
