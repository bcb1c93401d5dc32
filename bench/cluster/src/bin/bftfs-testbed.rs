//! A cluster on hosts of its own, all on this machine, from the command line.

use std::env;
use std::num::NonZeroU64;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_config::input::TimeKind;
use bftfs_dev::testbed::{Isolation, Link, Testbed, parse_rate, run_switch};
use bftfs_dev::{interrupt, say};
use clap::{Args, Parser, Subcommand};
use comfy_table::{Table, presets};

/// A cluster on hosts of its own, all on this machine: four replicas and the machines of two users,
/// alice and bob, connected by links whose delay and rate you choose and which you can cut
#[derive(Debug, Parser)]
#[command(name = "bftfs-testbed", version = bftfs_config::VERSION)]
struct Cli {
    /// The testbed's directory [default: run/testbed, or what BFTFS_TESTBED_DIR says]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start the hosts and deploy a cluster as docs/deploy.md says: it is mounted on /mnt/bftfs of
    /// alice and bob
    Start {
        #[command(flatten)]
        link: LinkOptions,
        /// Start only the hosts
        #[arg(long)]
        bare: bool,
    },
    /// Run a command on a host
    Run {
        /// replica-0 to replica-3, alice, bob, carol (who has no mount), spare-0 or spare-1
        host: String,
        /// The command
        #[arg(trailing_var_arg = true, required = true)]
        command: Vec<String>,
    },
    /// Change the delay, the rate or the packet loss of a host's link
    Link {
        /// The host
        host: String,
        #[command(flatten)]
        link: LinkOptions,
        /// How many of a thousand packets are lost, in each direction
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(..=1000))]
        loss: Option<u16>,
    },
    /// Cut the link of a host: nothing reaches it or leaves it
    Cut {
        /// The host
        host: String,
    },
    /// Restore a link that was cut
    Restore {
        /// The host
        host: String,
    },
    /// Show the hosts and their links
    Status,
    /// Stop the hosts and all that runs on them
    Stop,
    /// The process behind a testbed
    #[command(hide = true)]
    Switch { link: String, isolation: Isolation },
}

#[derive(Debug, Args)]
struct LinkOptions {
    /// Delay of a packet in one direction, such as 20ms. Between two hosts, the longer one of their
    /// links counts
    #[arg(long, value_parser = |text: &str| TimeKind::WithUnit.parse(text))]
    delay: Option<Duration>,
    /// Bits per second in each direction, such as 100mbit or 1gbit
    #[arg(long, value_parser = parse_rate)]
    rate: Option<NonZeroU64>,
}

impl LinkOptions {
    fn apply(&self, link: &mut Link) {
        link.delay = self.delay.unwrap_or(link.delay);
        link.rate = self.rate.or(link.rate);
    }
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bftfs-testbed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let Cli { dir, command } = Cli::parse();
    let dir = dir.or_else(|| env::var_os("BFTFS_TESTBED_DIR").map(PathBuf::from));
    let dir = dir.unwrap_or_else(|| PathBuf::from("run/testbed"));
    match command {
        Command::Start { link: options, bare } => {
            interrupt::stop_clusters_on_signals()?;
            let mut link = Link::default();
            options.apply(&mut link);
            let testbed = Testbed::start(&dir, link)?;
            if !bare {
                testbed.deploy()?;
                say("the cluster is mounted on /mnt/bftfs of alice and bob");
            }
            say(status(&testbed)?);
            testbed.leave_running();
            Ok(())
        }
        Command::Run { host, command } => {
            let mut program = Testbed::open(&dir)?.command(&host, &command[0])?;
            Err(program.args(&command[1..]).exec()).context("cannot run nsenter(1)")
        }
        Command::Link { host, link, loss } => {
            let testbed = Testbed::open(&dir)?;
            testbed.change_link(&host, |old| link.apply(old))?;
            loss.map_or(Ok(()), |permille| testbed.set_loss(&host, permille))
        }
        Command::Cut { host } => Testbed::open(&dir)?.change_link(&host, |link| link.cut = true),
        Command::Restore { host } => {
            Testbed::open(&dir)?.change_link(&host, |link| link.cut = false)
        }
        Command::Status => {
            say(status(&Testbed::open(&dir)?)?);
            Ok(())
        }
        Command::Stop => Testbed::open(&dir)?.stop(),
        Command::Switch { link, isolation } => {
            run_switch(&dir, serde_json::from_str(&link)?, isolation)
        }
    }
}

fn status(testbed: &Testbed) -> Result<Table> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["host", "address", "delay", "Mbit/s", "link"]);
    for host in testbed.hosts()? {
        let rate = host.link.rate.map(|rate| rate.get() / 1_000_000);
        table.add_row([
            host.name,
            host.address.to_string(),
            format!("{:?}", host.link.delay),
            rate.map_or_else(|| "-".to_owned(), |rate| rate.to_string()),
            if host.link.cut { "cut" } else { "up" }.to_owned(),
        ]);
    }
    Ok(table)
}
