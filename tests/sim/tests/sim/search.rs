//! Searches for a seed that violates an invariant. Any change of the simulator or of the protocol
//! changes what a seed does, so no test depends on one.

use std::collections::BTreeMap;

use bftfs_sim::RunReport;

/// What one seed in 20 finds is missed by so many with a chance below 10^-13, and what one in 50
/// finds with a chance below 10^-5.
pub(crate) const SEEDS_MAX: u64 = 600;

/// Any invariant counts.
#[cfg(feature = "faults")]
pub(crate) const ANY: &[&str] = &[];

/// The first seed that violates one of these invariants, or any if none is given. A panic is no
/// finding. The error tells what was found instead.
pub(crate) fn first_finding(by: &[&str], run: impl Fn(u64) -> RunReport) -> Result<u64, String> {
    let mut others = BTreeMap::new();
    for seed in 1..=SEEDS_MAX {
        let Some(violation) = run(seed).violation else { continue };
        let name: String = violation.chars().take_while(char::is_ascii_alphanumeric).collect();
        let is_invariant = name.strip_prefix('I').is_some_and(|rest| rest.parse::<u8>().is_ok());
        if is_invariant && (by.is_empty() || by.contains(&name.as_str())) {
            return Ok(seed);
        }
        others.entry(name).or_insert_with(|| format!("seed {seed}: {violation:.200}"));
    }
    Err(format!("{SEEDS_MAX} seeds find nothing by {by:?}, only {:#?}", others.values()))
}
