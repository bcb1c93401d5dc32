//! Access rules of clients, as options of the command line.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{bail, ensure};
use bftfs_fs::{Errno, IdRange, Ino, Operation, ROOT, Response, Rule};
use bytes::Bytes;
use clap::Args;

use super::change::request_patiently;
use crate::tools::admin::connection::Session;
use crate::tools::text::shown;

/// An access rule, or a change of one.
#[derive(Args)]
pub(super) struct RuleOptions {
    /// Allow reading only
    #[arg(long)]
    read_only: bool,
    /// Allow reading and writing
    #[arg(long, conflicts_with = "read_only")]
    read_write: bool,
    /// The directory that the client sees as its root, as a path in the file system; `/` for all of
    /// it. `add` makes it if it is missing
    #[arg(long)]
    subtree: Option<PathBuf>,
    /// The users that the client may act as, such as 1000,2000-2999, or `any`
    #[arg(long)]
    uids: Option<Ids>,
    /// The groups that the client may act as, or `any`
    #[arg(long)]
    gids: Option<Ids>,
    /// Map root to this user and group, UID:GID; `none` leaves root unchanged
    #[arg(long)]
    squash: Option<Squash>,
    /// Make the client an administrator, who may use these commands
    #[arg(long)]
    admin: bool,
    /// Make the client an ordinary one
    #[arg(long, conflicts_with = "admin")]
    no_admin: bool,
}

impl RuleOptions {
    /// The names of the subtree, with one `/` between them.
    pub(super) fn subtree_path(&self) -> Bytes {
        let names = self.subtree.iter().flatten().filter(|it| *it != "/").map(OsStr::as_bytes);
        Vec::from_iter(names).join(&b'/').into()
    }

    pub(super) fn is_empty(&self) -> bool {
        !(self.read_only || self.read_write || self.admin || self.no_admin)
            && self.subtree.is_none()
            && self.uids.is_none()
            && self.gids.is_none()
            && self.squash.is_none()
    }

    /// Refuses to admit a client unless the options say which files it sees, and as whom it acts.
    /// `command` is the start of the line to type.
    pub(super) fn require_reach(&self, command: &str) -> anyhow::Result<()> {
        let options = [
            (self.subtree.is_none(), " --subtree DIR", " --subtree /"),
            (self.uids.is_none(), " --uids IDS", " --uids any"),
            (self.gids.is_none(), " --gids IDS", " --gids any"),
        ];
        let (some, all): (String, String) =
            options.into_iter().filter(|it| it.0).map(|(_, some, all)| (some, all)).unzip();
        ensure!(
            some.is_empty(),
            "nobody was admitted: say which files the client sees, and as which users and groups \
             it may act:\n  {command}{some}\nor, for no such limit, not even on acting as \
             root:\n  {command}{all}"
        );
        Ok(())
    }

    /// Whether the options describe a complete rule, without relying on defaults.
    pub(super) fn is_whole(&self) -> bool {
        (self.read_only || self.read_write)
            && self.subtree.is_some()
            && self.uids.is_some()
            && self.gids.is_some()
            && self.squash.is_some()
    }
}

/// Ranges of ids. An empty list allows every id.
#[derive(Clone)]
struct Ids(Vec<IdRange>);

impl FromStr for Ids {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            match (parse_id(first), parse_id(last)) {
                (Some(first), Some(last)) if first <= last => Ok(IdRange { first, last }),
                _ => Err(format!(
                    "\"{text}\" is not a number or a range like 2000-2999, without leading zeros"
                )),
            }
        };
        match text {
            "any" => Ok(Self(Vec::new())),
            _ if text.contains(',') && text.splitn(2, '-').all(may_be_one_number) => Err(format!(
                "a comma could separate ids or thousands. For a list, write each id as a range, \
                 like 27-27,100-100. For one number or range, write {}.",
                text.replace(',', "")
            )),
            _ => text.split(',').map(range).collect::<Result<_, _>>().map(Self),
        }
    }
}

/// Whether people write a number so, like 1000 or 65,534.
fn may_be_one_number(text: &str) -> bool {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let Some((first, rest)) = text.split_once(',') else { return parse_id(text).is_some() };
    parse_id(first).is_some_and(|first| (1..1000).contains(&first))
        && rest.split(',').all(|group| group.len() == 3 && is_digits(group))
}

/// The number of a user or group. Leading zeros are refused: they may be the rest of a number with
/// a comma, or mean octal.
pub(super) fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id: &u32| id.to_string() == text)
}

/// The user and group to which root is mapped, if any.
#[derive(Clone, Copy)]
struct Squash(Option<(u32, u32)>);

impl FromStr for Squash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':').map(|(uid, gid)| (parse_id(uid), parse_id(gid))) {
            Some((Some(uid), Some(gid))) => Ok(Self(Some((uid, gid)))),
            None if text == "none" => Ok(Self(None)),
            _ => Err(format!("\"{text}\" is neither `none` nor like 65534:65534")),
        }
    }
}

/// The subtree of a rule does not exist.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot find the subtree {}: {name}: {errno}. Make it on a mount first; only `admin add` \
     makes a missing one",
    shown(path.as_os_str().as_bytes())
)]
struct NoSubtree {
    path: PathBuf,
    name: String,
    errno: Errno,
}

/// Applies the options to the rule `before`.
pub(super) fn rule(session: &Session, options: &RuleOptions, before: Rule) -> anyhow::Result<Rule> {
    let subtree = match &options.subtree {
        Some(path) => Some(directory(session, path)?).filter(|ino| *ino != ROOT),
        None => before.subtree,
    };
    rule_within(subtree, options, before)
}

/// The rule of a new client. It lacks its subtree if that is still to be made.
pub(super) fn first_rule(session: &Session, options: &RuleOptions) -> anyhow::Result<(Rule, bool)> {
    let is_missing = |it: &NoSubtree| it.errno == Errno::ENOENT && !options.admin;
    match rule(session, options, Rule::default()) {
        Err(error) if error.downcast_ref().is_some_and(is_missing) => {
            Ok((rule_within(None, options, Rule::default())?, true))
        }
        other => other.map(|rule| (rule, false)),
    }
}

fn rule_within(subtree: Option<Ino>, options: &RuleOptions, before: Rule) -> anyhow::Result<Rule> {
    let ranges = |ids: &Option<Ids>| ids.as_ref().map(|ids| ids.0.clone());
    let rule = Rule {
        read_only: options.read_only || before.read_only && !options.read_write,
        subtree,
        uids: ranges(&options.uids).unwrap_or(before.uids),
        gids: ranges(&options.gids).unwrap_or(before.gids),
        squash: options.squash.map_or(before.squash, |Squash(pair)| pair),
        admin: options.admin || before.admin && !options.no_admin,
    };
    ensure!(
        !rule.admin || rule.subtree.is_none(),
        "an administrator cannot be confined to a subtree: give --subtree / or --no-admin"
    );
    Ok(rule)
}

/// Returns the directory at a path in the file system.
fn directory(session: &Session, path: &Path) -> anyhow::Result<Ino> {
    let mut at = ROOT;
    for part in path.iter().filter(|part| *part != "/") {
        let name = Bytes::copy_from_slice(part.as_bytes());
        let waiting = "waiting for a mount that has to return the subtree";
        match request_patiently(session, Operation::Lookup { parent: at, name }, waiting)? {
            Ok(Response::Attributes(found)) => at = found.ino,
            Err(errno) => {
                bail!(NoSubtree {
                    path: path.into(),
                    name: shown(part.as_bytes()).to_string(),
                    errno
                });
            }
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_between_thousands_makes_no_list() {
        let thousands = ["1,000", "65,534", "100,000-165,535", "1000-1,999", "1,000,000"];
        for wrong in thousands.into_iter().chain(["1,000,2,000", "5,1,000", "0100", "+1", ""]) {
            assert!(wrong.parse::<Ids>().is_err(), "{wrong}");
        }
        assert!("65,534".parse::<Ids>().is_err_and(|why| why.contains("write 65534.")));
        for list in ["0,100", "4,24", "1000,100", "4-4,100-100", "1000,2000-2999", "0,7-9"] {
            assert_eq!(list.parse::<Ids>().map(|ids| ids.0.len()), Ok(2), "{list}");
        }
        assert!("1,000:1,000".parse::<Squash>().is_err() && "00:0".parse::<Squash>().is_err());
    }
}
