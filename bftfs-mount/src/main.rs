//! `bftfs-mount`: mounts a cluster of replicas on a directory.

use std::path::PathBuf;
use std::process::ExitCode;

use bftfs_features as _;
use bftfs_mount::cli::parse_arguments;
use bftfs_mount::helper::Task;
use bftfs_mount::sync::{self, SyncCli};
use bftfs_mount::umount::{self, UmountCli};
use bftfs_mount::{check, daemon, helper, run, sentinel};
use clap::Parser;

fn main() -> ExitCode {
    if let Some(status) = sentinel::take_over() {
        return status;
    }
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let status = match program.file_name().and_then(|name| name.to_str()) {
        Some(umount::NAME | umount::FUSE_NAME) => UmountCli::try_parse().map(UmountCli::run),
        Some(sync::NAME) => SyncCli::try_parse().map(SyncCli::run),
        _ => Ok(mount()),
    };
    status.unwrap_or_else(|error| explain(&error))
}

fn mount() -> ExitCode {
    let arguments = match helper::translate(std::env::args_os().collect()) {
        Ok(Task::Mount(arguments)) => arguments,
        Ok(Task::Remount(point, flags)) => {
            let done = helper::remount(std::env::args_os().collect(), flags);
            let Err(error) = done else { return ExitCode::SUCCESS };
            complain(&error.context(format!("cannot remount {}", point.display())));
            return ExitCode::from(run::EXIT_MOUNT);
        }
        Ok(Task::Nothing) => return ExitCode::SUCCESS,
        Err(error) => return explain(&error),
    };
    let cli = match parse_arguments(&arguments) {
        Ok(cli) => cli,
        Err(error) => return explain(&error),
    };
    if cli.daemon {
        return daemon::start(&arguments[1..]).unwrap_or_else(|error| {
            complain(&error);
            ExitCode::from(run::EXIT_SYSTEM)
        });
    }
    if cli.check {
        return match check::run(&cli) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(run::EXIT_MOUNT),
            Err(error) => {
                complain(&error);
                ExitCode::from(run::EXIT_SYSTEM)
            }
        };
    }
    match run::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            complain(&failure.error);
            ExitCode::from(failure.status)
        }
    }
}

fn complain(error: &anyhow::Error) {
    bftfs_ops::log::complain(&format!("bftfs-mount: {error:#}"));
}

/// Prints why there is no command to run: wrong usage, or a request for help.
fn explain(error: &clap::Error) -> ExitCode {
    // If it cannot be printed, the exit status is enough.
    let _printed = error.print();
    if error.use_stderr() { ExitCode::from(run::EXIT_USAGE) } else { ExitCode::SUCCESS }
}
