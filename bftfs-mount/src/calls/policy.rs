//! What mount options make of lookups and reads.

use bftfs_file_client::ReadPolicy;
use bftfs_fs::{READ_BYTES_MAX, Touch};

use crate::session::Mode;

/// How a mount reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether lookups and reads are ordered.
    pub mode: Mode,
    /// Whether reading updates atime: as the mode says, but never in a read-only mount.
    pub touch: Touch,
    /// Whether listing a directory updates its atime (`nodiratime`).
    pub touch_directories: Touch,
    /// Whether answers to reads are cached. Then more is read than a program asks for, and atime is
    /// updated afterwards. Calls for the attributes wait for that.
    pub caches: bool,
    /// Has no effect. `READDIRPLUS` needs the attributes of every entry, and the replicas omit
    /// those of delegated directories.
    pub plus: bool,
    /// Whether the kernel checks permissions too, and so asks for ACLs (`FUSE_POSIX_ACL`).
    pub kernel_checks: bool,
    /// Whether files use the kernel's page cache.
    pub page_cache: bool,
    /// Whether other users than the one who mounts may use the file system.
    pub is_shared: bool,
    /// The most pieces of a file that are fetched ahead of a program.
    pub pieces_ahead: usize,
}

impl From<Mode> for Policy {
    fn from(mode: Mode) -> Self {
        let touch = match mode {
            Mode::Strict => Touch::Always,
            Mode::Relatime => Touch::Relative,
            Mode::RoLookup => Touch::Never,
        };
        Self {
            mode,
            touch,
            touch_directories: touch,
            caches: false,
            plus: false,
            kernel_checks: false,
            page_cache: false,
            is_shared: false,
            pieces_ahead: ReadPolicy::default().pieces_ahead,
        }
    }
}

impl Policy {
    /// The same for a cache of this size, of which one reader may fill an eighth in advance.
    #[must_use]
    pub fn with_cache_bytes(self, bytes: usize) -> Self {
        let most = ReadPolicy::default().pieces_ahead;
        Self { pieces_ahead: (bytes / 8 / READ_BYTES_MAX as usize).clamp(1, most), ..self }
    }

    /// The part that concerns the file client.
    pub(super) fn of_reads(&self) -> ReadPolicy {
        let is_strict = self.mode == Mode::Strict;
        ReadPolicy { is_strict, caches: self.caches, pieces_ahead: self.pieces_ahead }
    }
}
