//! Mount options: `-o` of mount(8) and mount.fuse3(8).

pub(crate) mod labels;

use std::time::Duration;

use bftfs_config::input::parse_duration;
use bftfs_fs::Touch;
use bytes::Bytes;
use fuser::{Config, MountOption, SessionACL};
use rustix::mount::MountFlags;

use self::labels::{Labels, is_label, rejoin};
use crate::calls::{LogErrors, Policy};
use crate::session::Mode;

/// Options without an effect here: for programs that read /etc/fstab, or for what always holds.
const IGNORED: &[&str] = &[
    "",
    "_netdev",
    "nofail",
    "user",
    "users",
    "nouser",
    "owner",
    "group",
    "auto",
    "noauto",
    "defaults",
    "lazytime",
    "nolazytime",
    "iversion",
    "noiversion",
    "silent",
    "loud",
    "nomand",
    "acl",
    "user_xattr",
    "intr",
    "fg",
    "bg",
];
/// The beginnings of such options.
const IGNORED_PREFIXES: &[&str] = &["x-", "X-", "comment=", "user="];
/// `NAME_MAX` of limits.h.
const NAME_BYTES_MAX: usize = 255;

/// What a mount caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CacheLevel {
    /// Nothing.
    None,
    /// What was read.
    Read,
    /// Also the files that only this mount uses, which it changes itself.
    #[default]
    All,
}

/// The mount options in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountOptions {
    /// Other users than the one who mounts may use the file system.
    pub allow_other: bool,
    /// The kernel checks permissions as well, with capabilities and `fs.protected_*`. The replicas
    /// always do.
    pub default_permissions: bool,
    /// The mount is read-only.
    pub read_only: bool,
    /// Device files can be used.
    pub dev: bool,
    /// Set-user-ID bits have an effect.
    pub suid: bool,
    /// Programs can be executed.
    pub exec: bool,
    /// Paths lead through symbolic links.
    pub symfollow: bool,
    /// An option of nfs(5) that is accepted and has no effect.
    pub rdirplus: bool,
    /// Listing a directory updates its atime as the mode says.
    pub diratime: bool,
    /// Files use the kernel's page cache, so that kernels before Linux 6.6 can map them.
    pub page_cache: bool,
    /// The mode that `strictatime`, `relatime` or `noatime` selects.
    pub mode: Option<Mode>,
    /// What is cached, if that was chosen.
    pub cache: Option<CacheLevel>,
    /// Every change is at the replicas before its call returns.
    pub sync: bool,
    /// How long an acknowledged change may wait before it is sent (the name is from ext4(5)).
    pub commit: Duration,
    /// The name of the source in the mount table.
    pub fsname: String,
    /// The file system's type in the mount table, after `fuse.`.
    pub subtype: String,
}

/// The options for which [`MountOptions`] cannot get fields, because programs construct that.
#[derive(Debug, Default)]
pub(crate) struct FurtherOptions {
    pub(crate) actimeo: Duration,
    pub(crate) async_append: bool,
    pub(crate) async_write: bool,
    pub(crate) compress: bool,
    /// Requests have a deadline even without `--timeout`.
    pub(crate) soft: bool,
    /// All changes in delegations return before the replicas have them.
    pub(crate) write_behind: bool,
    pub(crate) log_errors: Option<LogErrors>,
    pub(crate) snapdir: Option<String>,
    /// The name of the snapshot to mount.
    pub(crate) snapshot: Option<String>,
    /// The path of a restored cluster's file.
    pub(crate) restored: Option<String>,
    pub(crate) fingerprint: Option<String>,
    pub(crate) labels: Labels,
}

impl FurtherOptions {
    /// Where snapshots are shown.
    pub(crate) fn snapshot_directory(&self) -> Option<Bytes> {
        let name = self.snapdir.as_deref().unwrap_or(".snapshots");
        (!name.is_empty()).then(|| name.to_owned().into())
    }
}

/// An error in the options after `-o`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// Not an option of this file system.
    #[error(
        "-o {0}: unknown option. Known are allow_other, default_permissions, \
         nodefault_permissions, ro, rw, dev, nodev, suid, nosuid, exec, noexec, nosymfollow, hard, \
         soft, rdirplus, nordirplus, strictatime, relatime, noatime, diratime, nodiratime, \
         cache=none, cache=read, cache=all, commit=TIME, sync, async, dirsync, lazytime, \
         page_cache, actimeo=SECONDS, snapdir=NAME, fsname=NAME, subtype=NAME, write_behind, \
         async_append, async_write, compress, snapshot=NAME, uidmap=RANGE, gidmap=RANGE, \
         log_errors, log_errors=all, restored=FILE, fingerprint=DIGITS, context=LABEL, \
         fscontext=LABEL, defcontext=LABEL, rootcontext=LABEL"
    )]
    Unknown(String),
    /// An option whose value is missing or has a comma, backslash or control character.
    #[error("-o {0}: it needs a value without commas, backslashes and control characters")]
    Value(String),
    /// An option whose value is not a time.
    #[error("-o {0}: it needs a number of seconds, or a time such as 500ms or 2min")]
    Seconds(String),
    /// An option whose value cannot be the name of a file.
    #[error(
        "-o {0}: it needs a file name, such as snapdir=.snapshots; snapdir= shows no snapshots"
    )]
    Name(String),
    /// An option whose value cannot be a label of SELinux.
    #[error("-o {0}: it needs a label of SELinux, in double quotes if that has commas")]
    Label(String),
}

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            allow_other: false,
            default_permissions: true,
            read_only: false,
            dev: false,
            suid: false,
            exec: true,
            symfollow: true,
            rdirplus: false,
            diratime: true,
            page_cache: false,
            mode: None,
            cache: None,
            sync: false,
            commit: Duration::from_secs(1),
            // df(1) takes a source with a colon for a remote one.
            fsname: "bftfs:/".to_owned(),
            subtype: "bftfs".to_owned(),
        }
    }
}

impl MountOptions {
    /// Parses options. Of two that contradict each other the later one counts, as in mount(8).
    ///
    /// # Errors
    /// The first option that is unknown or lacks its value.
    pub fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Self, OptionsError> {
        Self::parse_all(words).map(|(options, _)| options)
    }

    pub(crate) fn parse_all<'a>(
        words: impl IntoIterator<Item = &'a str>,
    ) -> Result<(Self, FurtherOptions), OptionsError> {
        let (mut options, mut further) = (Self::default(), FurtherOptions::default());
        for word in rejoin(words) {
            options.set(&word, &mut further)?;
        }
        // mount(8) passes `rw` unless it is told otherwise.
        options.read_only |= further.snapshot.is_some();
        Ok((options, further))
    }

    fn set(&mut self, word: &str, further: &mut FurtherOptions) -> Result<(), OptionsError> {
        match word {
            "allow_other" => self.allow_other = true,
            "default_permissions" => self.default_permissions = true,
            "nodefault_permissions" => self.default_permissions = false,
            "ro" => self.read_only = true,
            "rw" => self.read_only = false,
            "dev" => self.dev = true,
            "nodev" => self.dev = false,
            "suid" => self.suid = true,
            "nosuid" => self.suid = false,
            "exec" => self.exec = true,
            "noexec" => self.exec = false,
            "rdirplus" => self.rdirplus = true,
            "nordirplus" => self.rdirplus = false,
            "page_cache" => self.page_cache = true,
            "diratime" => self.diratime = true,
            "nodiratime" => self.diratime = false,
            "sync" | "dirsync" => self.sync = true,
            "async" => self.sync = false,
            "symfollow" => self.symfollow = true,
            "nosymfollow" => self.symfollow = false,
            "hard" => further.soft = false,
            "soft" => further.soft = true,
            "write_behind" => further.write_behind = true,
            "async_append" => further.async_append = true,
            "async_write" => further.async_write = true,
            "compress" => further.compress = true,
            "log_errors" => further.log_errors = Some(LogErrors::Unusual),
            "log_errors=all" => further.log_errors = Some(LogErrors::All),
            "cache=none" => self.cache = Some(CacheLevel::None),
            "cache=read" => self.cache = Some(CacheLevel::Read),
            "cache=all" => self.cache = Some(CacheLevel::All),
            "strictatime" => self.mode = Some(Mode::Strict),
            "relatime" => self.mode = Some(Mode::Relatime),
            "noatime" => self.mode = Some(Mode::RoLookup),
            "nostrictatime" => self.unset(Mode::Strict),
            "norelatime" => self.unset(Mode::Relatime),
            "atime" => self.unset(Mode::RoLookup),
            other if is_label(other) => further.labels.set(other)?,
            other if IGNORED.contains(&other) => {}
            other if IGNORED_PREFIXES.iter().any(|prefix| other.starts_with(prefix)) => {}
            other => self.set_value(other, further)?,
        }
        Ok(())
    }

    fn set_value(&mut self, word: &str, further: &mut FurtherOptions) -> Result<(), OptionsError> {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let time = || parse_duration(value).map_err(|_| OptionsError::Seconds(word.to_owned()));
        if key == "commit" {
            self.commit = time()?;
            return Ok(());
        }
        if key == "actimeo" {
            further.actimeo = time()?;
            return Ok(());
        }
        if key == "snapdir" {
            let is_name = value.len() <= NAME_BYTES_MAX && !value.contains(['/', '\0']);
            let is_valid = is_name && word != key && !matches!(value, "." | "..");
            further.snapdir = Some(value.to_owned());
            return if is_valid { Ok(()) } else { Err(OptionsError::Name(word.to_owned())) };
        }
        if key == "fingerprint" {
            further.fingerprint = Some(value.to_owned());
            return Ok(());
        }
        let place = match key {
            "fsname" => Some(&mut self.fsname),
            "subtype" => Some(&mut self.subtype),
            "snapshot" => Some(further.snapshot.get_or_insert_default()),
            "restored" => Some(further.restored.get_or_insert_default()),
            // `IdMap` parses these.
            "uidmap" | "gidmap" => None,
            _ => return Err(OptionsError::Unknown(word.to_owned())),
        };
        if value.is_empty() || value.contains(|c: char| c == ',' || c == '\\' || c.is_control()) {
            return Err(OptionsError::Value(word.to_owned()));
        }
        if let Some(place) = place {
            value.clone_into(place);
        }
        Ok(())
    }

    fn unset(&mut self, mode: Mode) {
        self.mode = self.mode.filter(|chosen| *chosen != mode);
    }

    /// The policy for lookups and reads.
    #[must_use]
    pub fn policy(&self, mode: Mode) -> Policy {
        let policy = Policy { is_shared: self.allow_other, ..Policy::from(mode) };
        let touch = if self.read_only { Touch::Never } else { policy.touch };
        let touch_directories = if self.diratime { touch } else { Touch::Never };
        let (plus, kernel_checks) = (self.rdirplus, self.default_permissions);
        let caches = self.caching(mode) != CacheLevel::None;
        let page_cache = self.page_cache;
        Policy { touch, touch_directories, caches, plus, kernel_checks, page_cache, ..policy }
    }

    /// What is cached. In `strict` every read is ordered, so there it is nothing.
    #[must_use]
    pub fn caching(&self, mode: Mode) -> CacheLevel {
        match self.cache.unwrap_or_default() {
            _ if mode == Mode::Strict => CacheLevel::None,
            CacheLevel::All if self.sync || self.read_only => CacheLevel::Read,
            chosen => chosen,
        }
    }

    /// The options for fuser.
    #[must_use]
    pub fn to_fuser(&self, mode: Mode) -> Config {
        let pick = |yes: bool, on: MountOption, off: MountOption| if yes { on } else { off };
        let mut mount_options = vec![
            MountOption::FSName(self.fsname.clone()),
            MountOption::Subtype(self.subtype.clone()),
            pick(self.read_only, MountOption::RO, MountOption::RW),
            pick(self.dev, MountOption::Dev, MountOption::NoDev),
            pick(self.suid, MountOption::Suid, MountOption::NoSuid),
            pick(self.exec, MountOption::Exec, MountOption::NoExec),
        ];
        if self.default_permissions {
            mount_options.push(MountOption::DefaultPermissions);
        }
        if !self.symfollow {
            mount_options.push(MountOption::CUSTOM("nosymfollow".to_owned()));
        }
        if mode == Mode::RoLookup {
            mount_options.push(MountOption::NoAtime);
        }
        let mut config = Config::default();
        config.mount_options = mount_options;
        config.acl = if self.allow_other { SessionACL::All } else { SessionACL::Owner };
        config
    }

    /// The flags of mount(2).
    #[must_use]
    pub fn flags(&self, mode: Mode) -> MountFlags {
        self.restrictions()
            | flag_if(!self.diratime, MountFlags::NODIRATIME)
            | flag_if(mode == Mode::RoLookup, MountFlags::NOATIME)
    }

    /// The flags that the kernel enforces alone, so that a remount can change them.
    pub(crate) fn restrictions(&self) -> MountFlags {
        flag_if(self.read_only, MountFlags::RDONLY)
            | flag_if(!self.dev, MountFlags::NODEV)
            | flag_if(!self.suid, MountFlags::NOSUID)
            | flag_if(!self.exec, MountFlags::NOEXEC)
            | flag_if(!self.symfollow, MountFlags::NOSYMFOLLOW)
    }

    /// The data argument of mount(2), for the FUSE device that is open as `fd`.
    #[must_use]
    pub fn data(&self, fd: i32, uid: u32, gid: u32) -> String {
        let mut data = format!("fd={fd},rootmode=40000,user_id={uid},group_id={gid}");
        for (set, option) in
            [(self.allow_other, ",allow_other"), (self.default_permissions, ",default_permissions")]
        {
            if set {
                data.push_str(option);
            }
        }
        data
    }
}

fn flag_if(yes: bool, flag: MountFlags) -> MountFlags {
    if yes { flag } else { MountFlags::empty() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_options_counts_and_options_for_others_are_ignored() {
        let words = "ro,_netdev,nofail,user,x-systemd.automount,rw,allow_other,noexec,fsname=a b";
        let options = MountOptions::parse(words.split(',')).expect("options");
        let expected = MountOptions {
            allow_other: true,
            exec: false,
            fsname: "a b".to_owned(),
            ..MountOptions::default()
        };
        assert_eq!(options, expected);
    }

    #[test]
    fn unknown_options_and_wrong_values_are_refused() {
        let error = MountOptions::parse(["ro", "big_writes"]).expect_err("unknown");
        assert_eq!(error, OptionsError::Unknown("big_writes".to_owned()));
        assert!(error.to_string().starts_with("-o big_writes: unknown option"), "{error}");
        for wrong in ["fsname", "fsname=", "subtype=a\\b", "fsname=a\nb"] {
            assert_eq!(MountOptions::parse([wrong]), Err(OptionsError::Value(wrong.to_owned())));
        }
        for wrong in ["snapdir", "snapdir=a/b", "snapdir=..", &format!("snapdir={:0256}", 0)] {
            assert_eq!(MountOptions::parse([wrong]), Err(OptionsError::Name(wrong.to_owned())));
        }
    }

    #[test]
    fn the_generic_options_of_mount_work() {
        let parse = |words: &str| MountOptions::parse(words.split(',')).expect("options");
        assert_eq!(parse("noatime,relatime").mode, Some(Mode::Relatime));
        assert_eq!(parse("noatime,atime").mode, None);
        assert_eq!(parse("strictatime,atime,norelatime").mode, Some(Mode::Strict));
        assert!(parse("nosymfollow").flags(Mode::Strict).contains(MountFlags::NOSYMFOLLOW));
        let ignored =
            "intr,bg,acl,user_xattr,X-mount.mkdir,comment=a,user=bob,nosymfollow,symfollow";
        assert_eq!(parse(ignored), MountOptions::default());
    }

    #[test]
    fn labels_of_selinux_may_have_commas_within_quotes() {
        let words = r#"context="u:r:t:s0:c1,c2",ro,rootcontext=a,rootcontext=b,fsname=a"b,sync"#;
        let (options, further) = MountOptions::parse_all(words.split(',')).expect("options");
        assert!(options.read_only && options.sync);
        let expected = [r#"context="u:r:t:s0:c1,c2""#, r#"rootcontext="b""#];
        assert_eq!(Vec::from_iter(further.labels.words()), expected);
        for wrong in ["context", "fscontext=", r#"defcontext="""#, r#"context="a,ro"#] {
            let error = MountOptions::parse(wrong.split(','));
            assert_eq!(error, Err(OptionsError::Label(wrong.to_owned())));
        }
    }

    #[test]
    fn the_cache_and_how_long_changes_wait_can_be_chosen() {
        let level = |words: &str, mode| {
            MountOptions::parse(words.split(',')).expect("options").caching(mode)
        };
        assert_eq!(level("rw", Mode::Relatime), CacheLevel::All);
        assert_eq!(level("rw", Mode::Strict), CacheLevel::None);
        assert_eq!(level("sync", Mode::Relatime), CacheLevel::Read);
        assert_eq!(level("ro", Mode::Relatime), CacheLevel::Read);
        assert_eq!(level("sync,async", Mode::RoLookup), CacheLevel::All);
        assert_eq!(level("cache=none", Mode::Relatime), CacheLevel::None);
        for word in ["commit=30", "commit=30s"] {
            assert_eq!(MountOptions::parse([word]).expect("time").commit, Duration::from_secs(30));
        }
        let wrong = OptionsError::Seconds("commit=soon".to_owned());
        assert_eq!(MountOptions::parse(["commit=soon"]), Err(wrong));
    }

    #[test]
    fn fuser_and_mount_get_the_same_options() {
        let options = MountOptions::parse(["ro", "suid"]).expect("options");
        let config = options.to_fuser(Mode::RoLookup);
        for option in [
            MountOption::RO,
            MountOption::Suid,
            MountOption::NoDev,
            MountOption::DefaultPermissions,
            MountOption::NoAtime,
        ] {
            assert!(config.mount_options.contains(&option), "{option:?}");
        }
        assert_eq!(config.acl, SessionACL::Owner);
        let flags = MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOATIME;
        assert_eq!(options.flags(Mode::RoLookup), flags);
        assert_eq!(
            options.data(7, 1, 2),
            "fd=7,rootmode=40000,user_id=1,group_id=2,default_permissions"
        );
        let unchecked = MountOptions::parse(["nodefault_permissions"]).expect("options");
        assert_eq!(unchecked.data(7, 1, 2), "fd=7,rootmode=40000,user_id=1,group_id=2");
        for mode in [Mode::Strict, Mode::Relatime] {
            assert!(!options.to_fuser(mode).mount_options.contains(&MountOption::NoAtime));
        }
    }
}
