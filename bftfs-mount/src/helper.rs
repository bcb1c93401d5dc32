//! `mount.bftfs`, the program that mount(8) runs for `mount -t bftfs` and for lines of /etc/fstab.
//! It is this program under another name: here its arguments are translated.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::{CommandFactory as _, Parser};

use crate::cli::Cli;

/// The name under which mount(8) runs this program.
const NAME: &str = "mount.bftfs";

/// Mounts a bftfs cluster; run by mount(8).
#[derive(Parser)]
#[command(name = NAME, version = bftfs_net::VERSION)]
struct HelperCli {
    /// The directory with cluster.toml, client.crt and client.key, as `bftfs-certs` made it, or the
    /// cluster file beside the other two.
    source: PathBuf,
    /// The directory to mount on.
    mountpoint: PathBuf,
    /// Mount options, and options of bftfs-mount with underscores: timeout=10s, stats_socket=PATH.
    #[arg(short = 'o', value_delimiter = ',')]
    options: Vec<String>,
    /// Do everything but mount.
    #[arg(short = 'f')]
    fake: bool,
    /// Without effect, as are `-n`, `-v`, `-t` and `-N`.
    #[arg(short = 's')]
    _sloppy: bool,
    #[arg(short = 'n', hide = true)]
    _no_mtab: bool,
    #[arg(short = 'v', hide = true)]
    _verbose: bool,
    #[arg(short = 't', hide = true)]
    _kind: Option<String>,
    #[arg(short = 'N', hide = true)]
    _namespace: Option<String>,
}

/// Returns the arguments of `bftfs-mount` if mount(8) runs this program, and otherwise `arguments`
/// as they are. `None` if there is nothing to do.
///
/// # Errors
/// Wrong usage, or a request for help.
pub fn translate(arguments: Vec<OsString>) -> Result<Option<Vec<OsString>>, clap::Error> {
    let program = arguments.first().and_then(|path| Path::new(path).file_name());
    if program != Some(OsStr::new(NAME)) {
        return Ok(Some(arguments));
    }
    let helper = HelperCli::try_parse_from(arguments)?;
    Ok((!helper.fake).then(|| helper.into_arguments()))
}

impl HelperCli {
    fn into_arguments(self) -> Vec<OsString> {
        let is_file = self.source.extension().is_some();
        let cluster = if is_file { self.source.clone() } else { self.source.join("cluster.toml") };
        let (cert, key) =
            (cluster.with_file_name("client.crt"), cluster.with_file_name("client.key"));
        let mut arguments: Vec<OsString> = vec!["bftfs-mount".into(), "--daemon".into()];
        let files = [("--cluster", cluster), ("--cert", cert), ("--key", key)];
        arguments.extend(files.into_iter().flat_map(|(flag, path)| [flag.into(), path.into()]));
        // mount(8) compares the source with /etc/fstab to see what is mounted.
        let mut options = vec![format!("fsname={}", self.source.display())];
        let program = Cli::command();
        for option in self.options {
            let flag = option.split_once('=').and_then(|(name, value)| {
                let name = name.replace('_', "-");
                let known = program.get_arguments().any(|known| known.get_long() == Some(&name));
                known.then(|| format!("--{name}={value}"))
            });
            match flag {
                Some(flag) => arguments.push(flag.into()),
                None => options.push(option),
            }
        }
        arguments.extend(["-o".into(), options.join(",").into(), self.mountpoint.into()]);
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> Option<String> {
        let arguments = translate(line.split(' ').map(OsString::from).collect()).expect("usage");
        let words = arguments?.into_iter().map(|word| word.into_string().expect("text"));
        Some(words.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_line_of_fstab_becomes_a_command() {
        let call = "/sbin/mount.bftfs /etc/bftfs /srv -n -o rw,_netdev,stats_socket=/run/s,noatime";
        let expected = "bftfs-mount --daemon --cluster /etc/bftfs/cluster.toml \
                        --cert /etc/bftfs/client.crt --key /etc/bftfs/client.key \
                        --stats-socket=/run/s -o fsname=/etc/bftfs,rw,_netdev,noatime /srv";
        assert_eq!(translated(call).as_deref(), Some(expected));
        let arguments = expected.split(' ');
        assert!(Cli::try_parse_from(arguments).expect("it is one").settle().is_ok());
        let rescue = translated("mount.bftfs /a /srv -o rescue_dir=/b").expect("a command");
        assert!(rescue.contains(" --rescue-dir=/b "), "{rescue}");
        let file = translated("mount.bftfs /a/c.toml /srv").expect("a command");
        assert!(file.contains("--cluster /a/c.toml --cert /a/client.crt"), "{file}");
    }

    #[test]
    fn other_calls_stay_and_a_fake_one_does_nothing() {
        assert_eq!(translated("bftfs-mount /mnt").as_deref(), Some("bftfs-mount /mnt"));
        assert_eq!(translated("mount.bftfs -f /etc/bftfs /srv"), None);
        assert!(translate(vec![NAME.into(), "/etc/bftfs".into()]).is_err());
    }
}
