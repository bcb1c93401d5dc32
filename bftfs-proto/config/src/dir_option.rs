//! `--dir` and `BFTFS_DIR` of the programs: another directory in the place of /etc/bftfs.
//!
//! They change only the defaults of other options, so an option that is given wins.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};

/// The id of the option that [`add`] adds. Commands have other arguments called `dir`.
pub const ID: &str = "dir-of-files";
const VARIABLE: &str = "BFTFS_DIR";
const USUAL: &str = "/etc/bftfs/";

/// Gives `--dir` to each command that has an option whose default is a file in /etc/bftfs.
#[must_use]
pub fn add(command: Command) -> Command {
    let command = command.mut_subcommands(add);
    let Some(first) = command.get_arguments().find(|option| usual_file(option).is_some()) else {
        return command;
    };
    let dir = Arg::new(ID)
        .long("dir")
        .value_name("DIR")
        .value_parser(value_parser!(PathBuf))
        .help("Look for the cluster file and keys here instead of /etc/bftfs [env: BFTFS_DIR]")
        .display_order(first.get_display_order())
        .global(first.is_global_set());
    command.arg(dir)
}

/// Parses a command line. `locate` gives the path of a file, such as client.key, in a directory.
///
/// # Errors
/// Wrong usage, or a request for help.
pub fn matches(
    command: Command,
    arguments: &[OsString],
    locate: fn(&Path, &str) -> PathBuf,
) -> Result<ArgMatches, clap::Error> {
    let variable = std::env::var_os(VARIABLE).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let command = with_defaults(command, &|option| {
        variable.clone().filter(|_| option.get_long() == Some("dir"))
    });
    let first = command.clone().try_get_matches_from(arguments)?;
    let Some(dir) = chosen(&first) else { return Ok(first) };
    with_defaults(command, &|option| Some(locate(dir, usual_file(option)?)))
        .try_get_matches_from(arguments)
}

fn usual_file(option: &Arg) -> Option<&str> {
    option.get_default_values().first()?.to_str()?.strip_prefix(USUAL)
}

fn chosen(matches: &ArgMatches) -> Option<&PathBuf> {
    let inner = matches.subcommand().and_then(|(_, inner)| chosen(inner));
    inner.or_else(|| matches.try_get_one(ID).ok()?)
}

fn with_defaults(command: Command, default: &dyn Fn(&Arg) -> Option<PathBuf>) -> Command {
    command.mut_subcommands(|inner| with_defaults(inner, default)).mut_args(|option| {
        let Some(path) = default(&option) else { return option };
        // clap takes only static defaults, and a program parses its command line once.
        let path: &OsStr = Box::leak(path.into_os_string().into_boxed_os_str());
        option.required(false).default_value(path)
    })
}
