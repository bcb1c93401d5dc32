//! What the file client needs of the service: it executes operations on delegated files with the
//! replicas' own code, and knows what their answers put into the cache.

pub use crate::allowance::Allowance;
pub use crate::apply::{execute, query};
pub use crate::budget::{charge, execute_within, needed};
pub use crate::caching::paths::Way;
pub use crate::caching::pieces::FileRange;
pub use crate::caching::{find, holds};
pub use crate::call::encode_call;
pub use crate::files::acl::{Acl, AclKind};
pub use crate::files::data::{Piece, parts, pieces, place_runs};
pub use crate::files::permissions::{S_ISGID, S_ISUID};
pub use crate::history::gathering::nudged_round;
pub use crate::layout::{
    BLOCK_BYTES, COOKIE_FIRST, COOKIE_PARENT, COOKIE_SELF, Dentry, FILE_BYTES_MAX, Inode,
    REMOVED_BLOCKS_MAX, SUPERBLOCK_KEY, Slot, Superblock, table,
};
pub use crate::policy::{WARNING_NANOS, WARNINGS};
pub use crate::replay::{LOG_STEPS_MAX, affected_files};
pub use crate::rules::Admitted;
pub use crate::sessions::delegation::{
    DELEGATIONS_MAX, NUMBERS_AT_ONCE, UNSENT_BYTES_MAX, marked_file, new_top, swap_next_number,
    unmarked_file,
};
pub use crate::sessions::home::{TURN_NANOS, USED_NANOS};
pub use crate::sessions::locks::FileLocks;
pub use crate::sessions::locks::custody::LockTable;
pub use crate::sessions::ranges::Ranges;
pub use crate::sessions::records::{ANSWER_BLOCKS, DelegatedRecord, continuation, decode_records};
pub use crate::state::{Circumstances, Delegated, Reach, limit};

/// Keys and values of the tree.
pub mod layout {
    pub use crate::layout::{
        BLOCK_BYTES, block_key, decode, dentry_key, inode_key, load, number_of, one, place,
        split_two, store,
    };
}

/// The inode numbers of delegations.
pub mod ranges {
    pub use crate::sessions::ranges::end;
}

/// Directories in the cache.
pub mod paths {
    pub use crate::caching::paths::{rights, way};
}

/// Contents in the cache.
pub mod pieces {
    pub use crate::caching::pieces::read;
}
