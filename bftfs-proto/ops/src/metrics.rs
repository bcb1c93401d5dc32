//! Metrics in Prometheus' text format. They are built from a report for each request, so that
//! nothing is counted twice and a process without a listener pays nothing.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// The labels of a value: names and values.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// Durations of one kind of event.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Durations {
    /// Their sum in seconds.
    pub sum: f64,
    /// Their number.
    pub count: u64,
    /// Upper bounds in seconds, each with the number of durations above the previous bound.
    pub buckets: Vec<(f64, u64)>,
}

#[derive(Debug)]
enum Value {
    Gauge(f64),
    Counter(u64),
    Histogram(Durations),
}

#[derive(Debug)]
struct Family {
    help: &'static str,
    kind: MetricType,
    values: Vec<(Vec<(&'static str, String)>, Value)>,
}

/// The metrics of a process. Every name gets the prefix `bftfs_`, that of a counter also the suffix
/// `_total`.
#[derive(Debug, Default)]
pub struct Metrics(BTreeMap<&'static str, Family>);

impl Metrics {
    /// Adds a value that can go up and down.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, now: f64) {
        self.add(name, help, MetricType::Gauge, labels, Value::Gauge(now));
    }

    /// Adds a gauge that is 0 or 1.
    pub fn flag(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, now: bool) {
        self.gauge(name, help, labels, f64::from(u8::from(now)));
    }

    /// Adds a number of events since the start.
    pub fn count(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, n: u64) {
        self.add(name, help, MetricType::Counter, labels, Value::Counter(n));
    }

    /// Adds the time until the process' certificate expires, if it can be read.
    pub fn certificate(&mut self, days_left: Option<i64>) {
        let days = days_left.and_then(|days| i32::try_from(days).ok());
        let help = "Time until the certificate expires, in whole days";
        if let Some(days) = days {
            self.gauge("certificate_validity_seconds", help, &[], 86400.0 * f64::from(days));
        }
    }

    /// Adds the number of lines that the log has dropped.
    pub fn dropped_lines(&mut self, lines: u64) {
        let help = "Lines that were dropped, because the log was stalled or could not be written";
        self.count("log_lines_dropped", help, &[], lines);
    }

    /// Adds the distribution of durations.
    pub fn durations(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        durations: Durations,
    ) {
        self.add(name, help, MetricType::Histogram, labels, Value::Histogram(durations));
    }

    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        labels: Labels<'_>,
        value: Value,
    ) {
        let labels = labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let family = self.0.entry(name).or_insert(Family { help, kind, values: Vec::new() });
        family.values.push((labels, value));
    }

    /// The metrics as text.
    #[must_use]
    pub fn into_text(self) -> String {
        let mut registry = Registry::with_prefix("bftfs");
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("a string takes all text");
        text
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, Family { help, kind, values }) in &self.0 {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in values {
                value.encode(family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Gauge(value) => encoder.encode_gauge(value),
            Self::Counter(value) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Histogram(Durations { sum, count, buckets }) => {
                encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
            }
        }
    }
}
