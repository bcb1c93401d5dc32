//! The settings in which a test of mounts runs.

use bftfs_mount::session::Mode;

use crate::double::Double;

/// How the mounts of a [`Double`] are made, and where a test works in them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    /// With `cache=none`, in the root.
    Uncached,
    /// With the default options, in a directory that the first mount has just made.
    New,
    /// With the default options, in a directory that an earlier mount has made. It is returned and
    /// delegated again while the test runs, so the holder has to copy the files in it.
    Existing,
    /// As [`Self::New`], with `-o page_cache`.
    PageCache,
    /// As [`Self::New`], with `-o write_behind`.
    NewBehind,
    /// As [`Self::Existing`], with `-o write_behind`.
    ExistingBehind,
}

impl Setting {
    /// A new cluster.
    pub(crate) fn double(self) -> Double {
        Double::default().in_setting(self)
    }

    /// The mount option that it adds to the defaults.
    pub(crate) fn option(self) -> &'static str {
        match self {
            Self::Uncached => "cache=none",
            Self::New | Self::Existing => "",
            Self::PageCache => "page_cache",
            Self::NewBehind | Self::ExistingBehind => "write_behind",
        }
    }

    /// Whether an earlier mount has made the directory.
    pub(crate) fn is_existing(self) -> bool {
        matches!(self, Self::Existing | Self::ExistingBehind)
    }

    /// The mode of a mount for which a test has chosen this one.
    pub(crate) fn mode(self, chosen: Mode) -> Mode {
        if self == Self::Uncached { chosen } else { Mode::Relatime }
    }

    /// Those of these choices that differ in this setting.
    pub(crate) fn variants<T: PartialEq + Copy>(self, chosen: &[(Mode, T)]) -> Vec<(Mode, T)> {
        let mut variants = Vec::new();
        for variant in chosen.iter().map(|&(mode, more)| (self.mode(mode), more)) {
            if !variants.contains(&variant) {
                variants.push(variant);
            }
        }
        variants
    }

    /// All modes that it has.
    pub(crate) fn modes(self) -> Vec<Mode> {
        let all = [Mode::Strict, Mode::Relatime, Mode::RoLookup];
        all.into_iter().filter(|mode| self.mode(*mode) == *mode).collect()
    }
}

/// Makes a test for each setting of each of these functions. They need FUSE.
macro_rules! in_every_setting {
    ($($name:ident,)*) => {
        $(mod $name {
            use $crate::setting::Setting;

            fn run(setting: Setting) {
                $crate::mounted::need_fuse!();
                super::$name(setting);
            }

            #[test]
            fn uncached() {
                run(Setting::Uncached);
            }

            #[test]
            fn new_directory() {
                run(Setting::New);
            }

            #[test]
            fn existing_directory() {
                run(Setting::Existing);
            }

            #[test]
            fn page_cache() {
                run(Setting::PageCache);
            }

            #[test]
            fn new_directory_with_write_behind() {
                run(Setting::NewBehind);
            }

            #[test]
            fn existing_directory_with_write_behind() {
                run(Setting::ExistingBehind);
            }
        })*
    };
}

pub(crate) use in_every_setting;
