//! Names of earlier releases (`docs/upgrading.md`).

/// The former name of [`TreeEntry`](crate::TreeEntry).
#[deprecated(note = "use `TreeEntry`")]
pub type Entry<'a> = crate::TreeEntry<'a>;
