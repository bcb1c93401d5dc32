//! Names of earlier releases (`docs/upgrading.md`).

/// The former name of [`ClusterPlan`](crate::ClusterPlan).
#[deprecated(note = "use `ClusterPlan`")]
pub type Plan = crate::ClusterPlan;
