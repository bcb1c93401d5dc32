//! Levels number what replicas must do alike (decision 0019). Whatever changes execution holds from
//! a level on, so that replicas of two releases can serve side by side.
//!
//! The level at which a cluster begins is the end of its id. Every MAC and signature covers the id
//! and every data directory names it, so no two replicas can differ about their initial state. In
//! the same way the id tells whether the cluster is a joint one (decision 0032).

mod feature;

use bftfs_state::Digest;

pub use feature::Feature;

/// The level of this program.
pub const LEVEL: u32 = 6;
/// The level of the releases up to da18de4.
pub const LEVEL_MIN: u32 = 1;

/// Precedes the level in an id. No id that is random throughout has these bytes.
const MARK: &[u8; 8] = b"bftfs-lv";
/// The same in the id of a joint cluster.
const JOINT_MARK: &[u8; 8] = b"bftfs-jl";
/// Where the mark begins. The 160 bits before it are random.
const MARK_AT: usize = 20;

/// The id of a new cluster that begins at `level`, made of random bytes.
#[must_use]
pub fn cluster_id(mut random: [u8; 32], level: u32) -> Digest {
    if level > LEVEL_MIN {
        random[MARK_AT..].copy_from_slice(&[&MARK[..], &level.to_be_bytes()].concat());
    }
    Digest(random)
}

/// The id of a new joint cluster that begins at `level`, made of the digest of what its founders
/// have agreed on.
#[must_use]
pub fn joint_id_at_level(Digest(mut id): Digest, level: u32) -> Digest {
    id[MARK_AT..].copy_from_slice(&[&JOINT_MARK[..], &level.to_be_bytes()].concat());
    Digest(id)
}

/// Whether several organisations have founded the cluster with this id. It has no CA, and no
/// administrator can change it alone.
#[must_use]
pub fn is_joint(id: &Digest) -> bool {
    id.0[MARK_AT..].starts_with(JOINT_MARK)
}

/// The level at which the cluster with this id began.
#[must_use]
pub fn first_level(id: &Digest) -> u32 {
    let mark = if is_joint(id) { JOINT_MARK } else { MARK };
    let level = id.0[MARK_AT..].strip_prefix(mark).and_then(|level| level.try_into().ok());
    level.map_or(LEVEL_MIN, u32::from_be_bytes).max(LEVEL_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_tells_the_first_level() {
        assert_eq!(cluster_id([7; 32], 1), Digest([7; 32]));
        assert_eq!(first_level(&Digest([7; 32])), 1);
        let id = cluster_id([b'x'; 32], 2);
        assert_eq!(&id.0, b"xxxxxxxxxxxxxxxxxxxxbftfs-lv\0\0\0\x02");
        assert_eq!((first_level(&id), is_joint(&id)), (2, false));
        let joint = joint_id_at_level(id, 2);
        assert_eq!((first_level(&joint), is_joint(&joint)), (2, true));
        assert_eq!(&joint_id_at_level(id, 3).0, b"xxxxxxxxxxxxxxxxxxxxbftfs-jl\0\0\0\x03");
    }
}
