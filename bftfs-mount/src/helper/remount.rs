//! `mount -o remount`: changes what the kernel enforces, and refuses to change anything else.
//!
//! The options of the running mount are read from the command line of its process. So that need not
//! answer, and may be of an earlier release.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, absolute};

use anyhow::{Context as _, Result, ensure};
use bftfs_ops::log::complain;
use clap::{FromArgMatches as _, Parser as _};
use rustix::mount::MountFlags;

use super::{HelperCli, is_known, restrictions};
use crate::cli::{self, Cli};
use crate::mount_table::{self, Mounted};
use crate::options::labels::{is_label, rejoin};
use crate::options::{FurtherOptions, MountOptions};
use crate::session::Mode;
use crate::{files_in_use, mountpoint};

/// Gives a mount these flags, unless other options among the `arguments` of mount(8) differ from
/// its own. Those that are omitted stay.
///
/// # Errors
/// If they differ or are wrong, only `ro` has taken effect. Or the error of the system.
pub fn remount(arguments: Vec<OsString>, mut flags: MountFlags) -> Result<()> {
    let helper = HelperCli::try_parse_from(arguments)?;
    let mounted = mount_table::resolve(&helper.mountpoint)?;
    let entry = mount_table::entries()?.into_iter().rfind(|it| it.point == mounted.point);
    let shown = entry.map(|it| [it.flags, it.options].join(&b',')).unwrap_or_default();
    let shown = format!("dev,suid,{}", String::from_utf8_lossy(&shown));
    let present = restrictions(shown.split(','));
    // mount(8) passes neither `dev` nor `suid`.
    for (flag, name) in [(MountFlags::NODEV, "nodev"), (MountFlags::NOSUID, "nosuid")] {
        if !present.contains(flag) && !helper.options.iter().any(|option| option == name) {
            flags.remove(flag);
        }
    }
    let running = Running::read(&helper, &mounted, &shown);
    let Err(error) = running.and_then(|it| it.compare(helper, flags)) else {
        return Ok(mountpoint::remount(&mounted.point, flags)?);
    };
    if !flags.contains(MountFlags::RDONLY) {
        return Err(error);
    }
    mountpoint::remount(&mounted.point, present | MountFlags::RDONLY)?;
    Err(error.context("it is read-only now, but nothing else has changed"))
}

/// How a mount was started.
struct Running {
    arguments: Vec<OsString>,
    /// Its cluster file, certificate and key, as options.
    files: Vec<String>,
    /// Why this may be incomplete, for an error.
    doubt: String,
    mode: Mode,
    options: MountOptions,
    further: FurtherOptions,
}

impl Running {
    fn read(helper: &HelperCli, mounted: &Mounted, shown: &str) -> Result<Self> {
        // Without its process, only what the kernel shows is known of a mount.
        let shown = rejoin(["nodefault_permissions"].into_iter().chain(shown.split(',')));
        let options = shown.into_iter().filter(|it| is_known(it)).collect();
        let mut arguments = HelperCli { options, ..helper.clone() }.into_arguments();
        let (mut files, mut doubt) = (Vec::new(), String::new());
        match files_in_use::process(mounted) {
            Ok((process, paths)) => {
                let line = fs::read(process.join("cmdline")).context("its process has ended")?;
                let words = line.strip_suffix(&[0]).unwrap_or(&line).split(|byte| *byte == 0);
                arguments = words.map(|word| OsStr::from_bytes(word).into()).collect();
                let named = ["cluster", "cert", "key"].into_iter().zip(paths);
                files.extend(named.map(|(name, path)| format!("{name}={}", path.display())));
                arguments.retain(|word| word != "--");
                arguments.extend(files.iter().map(|file| format!("--{file}").into()));
            }
            Err(why) => doubt = format!(" (or may have it already: {why})"),
        }
        let (mode, options, further) = parse(&arguments)?.settle_all()?;
        Ok(Self { arguments, files, doubt, mode, options, further })
    }

    fn compare(self, mut helper: HelperCli, flags: MountFlags) -> Result<()> {
        let Self { arguments, files, doubt, mode, options, further } = self;
        let has = |start| helper.options.iter().any(|option| option.starts_with(start));
        // Without a line in /etc/fstab, mount(8) passes those of the kernel, which are only some.
        let is_partial = has("user_id=");
        let keeps_files =
            !has("dir=") && (is_partial || helper.source == Path::new(&options.fsname));
        // With `snapshot`, a plain remount cannot be told from one with `rw`.
        let seems_writable = has("snapshot=") && has("rw");
        // The name may come from the source, and the two others act only at the start.
        let mut kept = vec![format!("fsname={}", options.fsname)];
        kept.extend(further.restored.map(|file| format!("restored={file}")));
        kept.extend(further.fingerprint.map(|digits| format!("fingerprint={digits}")));
        helper.options = rejoin(helper.options);
        helper.options.retain(|option| match option.split('=').next() {
            Some("remount" | "user_id" | "group_id" | "seclabel") => false,
            Some("relatime") => !(is_partial && mode == Mode::Strict),
            // The kernel may spell a label otherwise.
            _ => !(is_partial && is_label(option)),
        });
        helper
            .options
            .splice(..0, kept.into_iter().chain(files.into_iter().filter(|_| keeps_files)));
        let given = helper.into_arguments();
        let old = settings(parse(&arguments)?)?;
        let differences = |wanted: &[OsString]| -> Result<Vec<&str>> {
            let new = settings(parse(wanted)?)?;
            Ok(old.keys().copied().filter(|name| old[name] != new[name]).collect())
        };
        // Its name, `--daemon` and the mount point are those of the running mount.
        let mut changed = differences(&[&arguments[..], &given[2..given.len() - 1]].concat())?;
        let unfreezes = further.snapshot.is_some() && !flags.contains(MountFlags::RDONLY);
        changed.extend(unfreezes.then_some("rw"));
        ensure!(
            changed.is_empty(),
            "the running mount cannot take another setting of {}{doubt}. Unmount, and mount again",
            changed.join(", ")
        );
        let mut omitted = if is_partial { Vec::new() } else { differences(&given)? };
        omitted.extend(seems_writable.then_some("ro"));
        if !omitted.is_empty() {
            let omitted = omitted.join(", ");
            complain(&format!("bftfs-mount: the running mount keeps its setting of {omitted}."));
        }
        Ok(())
    }
}

fn parse(arguments: &[OsString]) -> Result<Cli> {
    let matches = cli::command().args_override_self(true).try_get_matches_from(arguments)?;
    Ok(Cli::from_arg_matches(&matches)?)
}

/// The names and values of the fields before the semicolon. A new field has to be put on one side.
macro_rules! fields {
    ($kind:ident = $value:expr, $($fixed:ident)*; $($other:ident)*) => {{
        let $kind { $($fixed,)* $($other: _,)* } = $value;
        [$((stringify!($fixed), format!("{:?}", $fixed))),*]
    }};
}

/// What a remount cannot change.
fn settings(mut cli: Cli) -> Result<BTreeMap<&'static str, String>> {
    let (mode, mut options, further) = cli.settle_all()?;
    options.cache.get_or_insert_default();
    cli.timeout = cli.request_timeout(&further);
    for file in [&mut cli.cluster, &mut cli.cert, &mut cli.key] {
        *file = absolute(&file)?;
    }
    let mut all = BTreeMap::from([("atime", mode.to_string())]);
    for map in ["uidmap", "gidmap"] {
        let ranges: BTreeSet<_> = cli.options.iter().filter(|it| it.starts_with(map)).collect();
        all.insert(map, format!("{ranges:?}"));
    }
    all.extend(fields!(Cli = cli, cluster cert key own_bytes cache_bytes timeout connect_timeout
        renewal stats_socket http rescue_dir log;
        mode options daemon check all_replicas background mountpoint));
    all.extend(fields!(MountOptions = options, allow_other default_permissions diratime page_cache
        cache sync commit fsname subtype; read_only dev suid exec symfollow rdirplus mode));
    all.extend(fields!(FurtherOptions = further, actimeo write_behind async_append async_write
        compress log_errors snapdir snapshot restored fingerprint labels; soft));
    Ok(all)
}
