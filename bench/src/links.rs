//! The options that move a benchmark to the testbed.

use std::num::NonZeroU64;
use std::time::Duration;

use bftfs_config::input::TimeKind;
use bftfs_dev::testbed::{Link, parse_rate};
use clap::Args;

/// The longest delay. With it, a column without caches takes many hours.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The lowest rate. Below it, a write to four replicas comes close to the mount's timeout.
const RATE_MIN: &str = "1mbit";

/// The links of the testbed's hosts.
#[derive(Debug, Args)]
pub(crate) struct Links {
    /// Run bftfs on the testbed, with a host for each replica and one for the mounts: the delay of
    /// a packet in one direction, such as 2ms. Needs root
    #[arg(long, value_name = "TIME", value_parser = delay)]
    delay: Option<Duration>,
    /// Run bftfs on the testbed: the bits per second of each host in each direction, such as
    /// 100mbit or 1gbit. Needs root
    #[arg(long, value_parser = rate)]
    rate: Option<NonZeroU64>,
}

impl Links {
    /// Returns the link of every host; `None` if the testbed is not asked for.
    pub(crate) fn link(&self) -> Option<Link> {
        let link = Link { delay: self.delay.unwrap_or_default(), rate: self.rate, cut: false };
        (self.delay.is_some() || self.rate.is_some()).then_some(link)
    }

    /// Describes the network for the report.
    pub(crate) fn describe(&self) -> String {
        let Some(Link { delay, rate, .. }) = self.link() else {
            return "loopback interface".to_owned();
        };
        let rate = rate.map_or_else(
            || "no limit of the rate".to_owned(),
            |rate| format!("{} Mbit/s", rate.get() as f64 / 1e6),
        );
        format!("testbed, with a delay of {delay:?} and {rate} in each direction")
    }
}

/// Parses the delay of a link.
pub(crate) fn delay(text: &str) -> Result<Duration, String> {
    match TimeKind::WithUnit.parse(text) {
        Ok(delay) if delay <= DELAY_MAX => Ok(delay),
        _ => Err(format!("expected a time with its unit, such as 2ms, of at most {DELAY_MAX:?}")),
    }
}

/// Parses the rate of a link.
pub(crate) fn rate(text: &str) -> Result<NonZeroU64, String> {
    match parse_rate(text)? {
        rate if rate >= parse_rate(RATE_MIN)? => Ok(rate),
        _ => Err(format!("expected at least {RATE_MIN}")),
    }
}
