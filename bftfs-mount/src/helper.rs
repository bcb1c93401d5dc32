//! `mount.bftfs`, the program that mount(8) runs for `mount -t bftfs` and for lines of /etc/fstab.
//! It is this program under another name: here its arguments are translated.

mod remount;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};
use rustix::mount::MountFlags;

pub use self::remount::remount;
use crate::cli;
use crate::options::labels::rejoin;
use crate::options::{MountOptions, OptionsError};

/// The name under which mount(8) runs this program.
const NAME: &str = "mount.bftfs";
/// The same for a remount without a line in /etc/fstab, which takes the type from the kernel.
const FUSE_NAME: &str = "mount.fuse.bftfs";
/// What may stand before the source. df(1) takes a source with a colon for a remote one.
const REMOTE: &str = "bftfs:";

/// What the program was started for.
#[derive(Debug, PartialEq, Eq)]
pub enum Task {
    /// What `bftfs-mount` does with these arguments.
    Mount(Vec<OsString>),
    /// To give the mount on this directory these flags, with `remount`.
    Remount(PathBuf, MountFlags),
    /// Nothing.
    Nothing,
}

/// Mounts a bftfs cluster; run by mount(8).
#[derive(Clone, Parser)]
#[command(name = NAME, version = bftfs_config::VERSION)]
struct HelperCli {
    /// The directory with cluster.toml, client.crt and client.key, as `bftfs-certs` made it, or the
    /// cluster file beside the other two. With `bftfs:` before its absolute path, df(1) knows that
    /// the mount is not local.
    source: PathBuf,
    /// The directory to mount on.
    mountpoint: PathBuf,
    /// Mount options, and options of bftfs-mount with underscores: timeout=10s, stats_socket=PATH.
    #[arg(short = 'o', value_delimiter = ',')]
    options: Vec<String>,
    /// Do everything but mount.
    #[arg(short = 'f')]
    fake: bool,
    /// Ignore unknown options.
    #[arg(short = 's')]
    sloppy: bool,
    #[arg(short = 'n', hide = true)]
    _no_mtab: bool,
    #[arg(short = 'v', hide = true)]
    _verbose: bool,
    #[arg(short = 't', hide = true)]
    _kind: Option<String>,
    #[arg(short = 'N', hide = true)]
    namespace: Option<String>,
}

/// Translates the arguments if mount(8) runs this program, and otherwise leaves them as they are.
///
/// # Errors
/// Wrong usage, or a request for help.
pub fn translate(arguments: Vec<OsString>) -> Result<Task, clap::Error> {
    let program = arguments.first().and_then(|path| Path::new(path).file_name()?.to_str());
    if !matches!(program, Some(NAME | FUSE_NAME)) {
        return Ok(Task::Mount(arguments));
    }
    let helper = HelperCli::try_parse_from(arguments)?;
    let wrong = |why: &str| HelperCli::command().error(ErrorKind::InvalidValue, why);
    if helper.namespace.is_some() {
        return Err(wrong("-N is not supported: run mount in that namespace, with nsenter(1)"));
    }
    if helper.fake {
        return Ok(Task::Nothing);
    }
    if helper.options.iter().any(|option| option == "remount") {
        let flags = restrictions(helper.options.iter().map(String::as_str));
        return Ok(Task::Remount(helper.mountpoint, flags));
    }
    Ok(Task::Mount(helper.into_arguments()))
}

/// The flags that the valid ones of these options give.
fn restrictions<'a>(options: impl Iterator<Item = &'a str>) -> MountFlags {
    let valid = options.filter(|option| MountOptions::parse([*option]).is_ok());
    MountOptions::parse(valid).unwrap_or_default().restrictions()
}

fn is_known(option: &str) -> bool {
    !matches!(MountOptions::parse([option]), Err(OptionsError::Unknown(_)))
}

impl HelperCli {
    fn into_arguments(self) -> Vec<OsString> {
        let remote = self.source.strip_prefix(REMOTE).map(|path| Path::new("/").join(path));
        let source = remote.unwrap_or_else(|_| self.source.clone());
        let is_file = !source.is_dir() && source.extension().is_some();
        let cluster = if is_file { source } else { source.join("cluster.toml") };
        let dir = self.options.iter().rev().find_map(|option| option.strip_prefix("dir="));
        let cluster = dir.map_or(cluster, |dir| Path::new(dir).join("cluster.toml"));
        let (cert, key) =
            (cluster.with_file_name("client.crt"), cluster.with_file_name("client.key"));
        let files = [("cluster", cluster), ("cert", cert), ("key", key)];
        let mut flags = Vec::from(files.map(|(name, path)| (name.to_owned(), path.into())));
        // mount(8) compares the source with /etc/fstab to see what is mounted.
        let mut options = vec![format!("fsname={}", self.source.display())];
        let program = cli::command();
        for option in rejoin(self.options) {
            let flag = option.split_once('=').and_then(|(name, value)| {
                let name = name.replace('_', "-");
                let known = program.get_arguments().any(|known| known.get_long() == Some(&name));
                known.then(|| (name, OsString::from(value)))
            });
            match flag {
                Some(flag) => {
                    flags.retain(|(earlier, _)| *earlier != flag.0);
                    flags.push(flag);
                }
                None if self.sloppy && !is_known(&option) => {}
                None => options.push(option),
            }
        }
        let mut arguments: Vec<OsString> = vec!["bftfs-mount".into(), "--daemon".into()];
        arguments.extend(flags.into_iter().map(|(name, value): (String, OsString)| {
            OsString::from_iter([format!("--{name}=").into(), value])
        }));
        arguments.extend(["-o".into(), options.join(",").into(), self.mountpoint.into()]);
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn task(line: &str) -> Result<Task, clap::Error> {
        translate(line.split(' ').map(OsString::from).collect())
    }

    fn translated(line: &str) -> String {
        let Ok(Task::Mount(arguments)) = task(line) else { panic!("{line} mounts nothing") };
        let words = arguments.into_iter().map(|word| word.into_string().expect("text"));
        words.collect::<Vec<_>>().join(" ")
    }

    fn command(line: &str) -> Cli {
        Cli::try_parse_from(translated(line).split(' ')).expect("a command")
    }

    #[test]
    fn a_line_of_fstab_becomes_a_command() {
        let call = "/sbin/mount.bftfs /etc/bftfs /srv -n -o rw,_netdev,stats_socket=/run/s,noatime";
        let expected = "bftfs-mount --daemon --cluster=/etc/bftfs/cluster.toml \
                        --cert=/etc/bftfs/client.crt --key=/etc/bftfs/client.key \
                        --stats-socket=/run/s -o fsname=/etc/bftfs,rw,_netdev,noatime /srv";
        assert_eq!(translated(call), expected);
        assert!(command(call).settle().is_ok());
        assert_eq!(command("mount.bftfs /a /srv -o rescue_dir=/b").rescue_dir, Some("/b".into()));
        let file = command("mount.bftfs /a/c.toml /srv");
        assert_eq!((file.cluster, file.cert), ("/a/c.toml".into(), "/a/client.crt".into()));
    }

    #[test]
    fn a_directory_may_have_a_dot() {
        let source = tempfile::Builder::new().suffix(".org").tempdir().expect("a directory");
        let cli = command(&format!("mount.bftfs {} /srv", source.path().display()));
        assert_eq!(cli.cluster, source.path().join("cluster.toml"));
    }

    #[test]
    fn the_last_of_two_values_counts() {
        let cli = command("mount.bftfs /a /srv -o key=/b/k,timeout=5,timeout=7");
        assert_eq!((cli.key, cli.timeout.map(|it| it.as_secs())), ("/b/k".into(), Some(7)));
    }

    #[test]
    fn only_a_sloppy_mount_ignores_unknown_options() {
        assert!(command("mount.bftfs /a /srv -o vers=4,ro").settle().is_err());
        let sloppy = command("mount.bftfs /a /srv -s -o vers=4,ro").settle().expect("options");
        assert!(sloppy.1.read_only);
    }

    #[test]
    fn a_label_stays_whole() {
        let call = r#"mount.bftfs /a /srv -s -o context="u:r:t:s0:c1,c2",timeout=5"#;
        assert!(translated(call).ends_with(r#"=5 -o fsname=/a,context="u:r:t:s0:c1,c2" /srv"#));
    }

    #[test]
    fn a_remount_changes_what_the_kernel_enforces() {
        let call = "mount.fuse.bftfs /a /srv -o ro,dev,relatime,user_id=0,timeout=5,remount";
        let flags = MountFlags::RDONLY | MountFlags::NOSUID;
        assert_eq!(task(call).expect("usage"), Task::Remount("/srv".into(), flags));
    }

    #[test]
    fn other_calls_stay_and_a_fake_one_does_nothing() {
        assert_eq!(translated("bftfs-mount /mnt"), "bftfs-mount /mnt");
        assert_eq!(task("mount.bftfs -f /etc/bftfs /srv").expect("usage"), Task::Nothing);
        assert!(task("mount.bftfs /etc/bftfs").is_err());
        assert!(task("mount.bftfs /a /srv -N 7").is_err_and(|e| e.to_string().contains("nsenter")));
    }
}
