//! The results of a run, as text and as JSON. Start at [`Report`].

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::costs::Costs;
use crate::peer_traffic::PeerTraffic;

/// Accompanies every result of a build with debug assertions, so that it is copied together with the figures.
const DEVELOPMENT_BUILD_WARNING: &str = "this build is not optimized, so these figures are not representative; run `cargo build --release -p zwerm`, and measure with target/release/zwerm";

/// The outcome of a scenario.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// The subcommand.
    pub scenario: &'static str,
    /// A description of the workload.
    pub load: String,
    /// The message counts, or `None` if the scenario verifies no messages.
    pub messages: Option<Messages>,
    /// The phases of the run, in order.
    pub phases: Vec<Phase>,
    /// Processes of the broker, if they are known.
    pub brokers: Vec<Broker>,
    /// The resident memory per connection in bytes, summed over the broker processes.
    pub bytes_per_connection: Option<u64>,
    /// The further results of the fleet scenario.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joins: Option<Joins>,
    /// The costs of one delivery in the steady scenario.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_message: Option<Costs>,
    /// Whether reordering violates a guarantee. It does not in a shared subscription.
    #[serde(skip)]
    pub ordered: bool,
}

/// What the fleet scenario measures besides its phases.
#[derive(Debug, Clone, Serialize)]
pub struct Joins {
    /// The number of attempts that the broker rejected as unavailable, and that were repeated.
    pub refused: u64,
    /// The traffic between nodes for one join, or `None` if it was not measured.
    pub peer_traffic: Option<PeerTraffic>,
}

/// The message counts of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Messages {
    /// The QoS of the publishers and subscribers.
    pub qos: u8,
    /// Bytes of each payload.
    pub size: u32,
    /// Messages sent.
    pub published: u64,
    /// The expected number of deliveries.
    pub expected: u64,
    /// The number of deliveries, excluding duplicates.
    pub delivered: u64,
    /// The number of missing deliveries.
    pub lost: u64,
    /// The number of duplicate deliveries.
    pub repeated: u64,
    /// The number of deliveries that came after a later message from the same publisher.
    pub out_of_order: u64,
    /// The number of unexpected deliveries, which no publisher of this run sent.
    pub strange: u64,
}

/// One measured phase of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Phase {
    /// The name of the phase, such as `deliver` or `connect`.
    pub name: &'static str,
    /// The unit of `count`, such as `deliveries` or `connections`.
    pub unit: &'static str,
    /// The number of operations.
    pub count: u64,
    /// The duration in seconds.
    pub seconds: f64,
    /// The operations per second.
    pub per_second: f64,
    /// The user and system CPU time in seconds, summed over the broker processes.
    pub cpu_seconds: Option<f64>,
    /// The CPU seconds per million operations.
    pub cpu_seconds_per_million: Option<f64>,
    /// The growth of the brokers' resident memory per operation, in bytes.
    pub bytes_each: Option<u64>,
    /// The latency of one operation.
    pub latency: Option<Latency>,
}

/// Percentiles in microseconds.
#[derive(Debug, Clone, Copy, Serialize)]
#[expect(missing_docs, reason = "the names are the percentiles")]
pub struct Latency {
    pub mean: f64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub max: u64,
}

/// A process of the broker.
#[derive(Debug, Clone, Serialize)]
pub struct Broker {
    /// The process ID.
    pub pid: u32,
    /// The command name.
    pub name: String,
    /// The user and system CPU time during the run, in seconds.
    pub cpu_seconds: f64,
    /// Resident memory before the run, in bytes.
    pub resident_before: u64,
    /// Resident memory at the end of the run, in bytes.
    pub resident: u64,
    /// The peak resident memory since the process started, in bytes.
    pub resident_peak: u64,
}

impl Latency {
    /// Summarizes a histogram of microseconds, or returns `None` if it is empty.
    pub(crate) fn from_histogram(histogram: &Histogram<u64>) -> Option<Self> {
        let at = |quantile| histogram.value_at_quantile(quantile);
        (!histogram.is_empty()).then(|| Self {
            mean: histogram.mean(),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max(),
        })
    }
}

impl Phase {
    /// Creates a phase of `count` operations that took `time` and used `cpu`.
    #[expect(clippy::cast_precision_loss, reason = "rates for people")]
    pub(crate) fn new(
        name: &'static str,
        unit: &'static str,
        count: u64,
        time: Duration,
        cpu: Option<Duration>,
        latency: &Histogram<u64>,
    ) -> Self {
        let seconds = time.as_secs_f64();
        let cpu_seconds = cpu.map(|cpu| cpu.as_secs_f64());
        Self {
            name,
            unit,
            count,
            seconds,
            per_second: if seconds > 0.0 { count as f64 / seconds } else { 0.0 },
            cpu_seconds,
            cpu_seconds_per_million: cpu_seconds.filter(|_| count > 0).map(|cpu| cpu * 1e6 / count as f64),
            bytes_each: None,
            latency: Latency::from_histogram(latency),
        }
    }

    /// Adds the memory per operation, given the resident bytes before and after.
    pub(crate) fn with_memory(self, before: Option<u64>, after: Option<u64>) -> Self {
        let grown = before.zip(after).map(|(before, after)| after.saturating_sub(before));
        Self { bytes_each: grown.and_then(|bytes| bytes.checked_div(self.count)), ..self }
    }
}

impl Report {
    /// Formats the report as text or as JSON, with a warning if this is a development build.
    pub(crate) fn render(&self, is_json: bool) -> serde_json::Result<String> {
        #[derive(Serialize)]
        struct Document<'a> {
            #[serde(flatten)]
            report: &'a Report,
            #[serde(skip_serializing_if = "Option::is_none")]
            warning: Option<&'a str>,
        }

        let warning = cfg!(debug_assertions).then_some(DEVELOPMENT_BUILD_WARNING);
        Ok(match warning {
            _ if is_json => serde_json::to_string_pretty(&Document { report: self, warning })? + "\n",
            Some(warning) => format!("{self}WARNING    {warning}\n"),
            None => self.to_string(),
        })
    }

    /// Returns the phase with this name.
    #[must_use]
    pub fn phase(&self, name: &str) -> Option<&Phase> {
        self.phases.iter().find(|phase| phase.name == name)
    }

    /// Returns a description of each MQTT guarantee that was violated.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let Some(messages) = self.messages else { return Vec::new() };
        let broken = [
            (messages.qos > 0, messages.lost, "lost"),
            (messages.qos == 2, messages.repeated, "delivered twice"),
            (messages.qos > 0 && self.ordered, messages.out_of_order, "out of order"),
            (true, messages.strange, "unexpected"),
        ];
        let broken = broken.into_iter().filter(|(guaranteed, count, _)| *guaranteed && *count > 0);
        broken.map(|(_, count, what)| format!("messages {what}: {count} (QoS {})", messages.qos)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.scenario, self.load)?;
        for phase in &self.phases {
            write!(
                f,
                "{:<10} {} {} in {:.2} s: {:.0}/s",
                phase.name, phase.count, phase.unit, phase.seconds, phase.per_second
            )?;
            if let (Some(cpu), Some(each)) = (phase.cpu_seconds, phase.cpu_seconds_per_million) {
                write!(f, "; broker cpu {cpu:.2} s, {each:.3} s per million")?;
            }
            if let Some(bytes) = phase.bytes_each {
                write!(f, ", {bytes} bytes each")?;
            }
            writeln!(f)?;
            if let Some(latency) = phase.latency {
                let Latency { mean, p50, p90, p99, p999, max } = latency;
                writeln!(
                    f,
                    "           latency us: mean {mean:.0}, p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p999}, max {max}"
                )?;
            }
        }
        if let Some(messages) = self.messages {
            let Messages { published, expected, delivered, lost, repeated, out_of_order, strange, .. } =
                messages;
            writeln!(
                f,
                "published  {published}; delivered {delivered} of {expected}: lost {lost}, duplicate {repeated}, out \
                 of order {out_of_order}"
            )?;
            if strange > 0 {
                writeln!(f, "           {strange} unexpected messages")?;
            }
        }
        if let Some(Joins { refused, peer_traffic }) = &self.joins {
            writeln!(f, "refused    {refused} attempts, which were repeated")?;
            peer_traffic.iter().try_for_each(|traffic| write!(f, "{traffic}"))?;
        }
        self.per_message.iter().try_for_each(|costs| write!(f, "{costs}"))?;
        for broker in &self.brokers {
            let Broker { pid, name, cpu_seconds, resident_before, resident, resident_peak } = broker;
            writeln!(
                f,
                "broker     {name} (process {pid}): cpu {cpu_seconds:.2} s, resident {:.1} MiB, before {:.1}, peak \
                 {:.1}",
                mib(*resident),
                mib(*resident_before),
                mib(*resident_peak)
            )?;
        }
        if let Some(bytes) = self.bytes_per_connection {
            writeln!(f, "memory     {bytes} bytes of broker memory per connection")?;
        }
        Ok(())
    }
}

/// Converts bytes to MiB.
#[expect(clippy::cast_precision_loss, reason = "printed with one decimal")]
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(messages: Messages, ordered: bool) -> Report {
        Report {
            scenario: "pub-sub",
            load: "one pair".to_owned(),
            messages: Some(messages),
            phases: Vec::new(),
            brokers: Vec::new(),
            bytes_per_connection: None,
            joins: None,
            per_message: None,
            ordered,
        }
    }

    #[test]
    fn counts_are_checked_against_the_guarantees_of_each_qos() {
        let bad = Messages { lost: 1, repeated: 2, out_of_order: 3, ..Messages::default() };
        let violations = |qos, ordered| report(Messages { qos, ..bad }, ordered).violations().len();
        assert_eq!([violations(0, true), violations(1, true), violations(2, true)], [0, 2, 3]);
        assert_eq!([violations(1, false), violations(2, false)], [1, 2]);
        assert!(report(Messages { qos: 2, ..Messages::default() }, true).violations().is_empty());
    }

    #[test]
    fn only_the_results_of_a_development_build_carry_a_warning() {
        let report = report(Messages::default(), true);
        let text = report.render(false).unwrap();
        assert!(text.starts_with("pub-sub: one pair\n"), "{text}");
        assert_eq!(text.contains("not optimized"), cfg!(debug_assertions), "{text}");

        let mut json: serde_json::Value = serde_json::from_str(&report.render(true).unwrap()).unwrap();
        assert_eq!(json.as_object_mut().unwrap().remove("warning").is_some(), cfg!(debug_assertions));
        assert_eq!(json, serde_json::to_value(&report).unwrap());
    }

    #[test]
    fn a_phase_reports_rate_and_cost() {
        let mut latency = Histogram::new_with_bounds(1, 1_000, 3).unwrap();
        latency.record(7).unwrap();
        let time = Duration::from_secs(2);
        let phase =
            Phase::new("deliver", "deliveries", 1_000, time, Some(Duration::from_millis(500)), &latency);
        assert!((phase.per_second - 500.0).abs() < 1e-9);
        assert!((phase.cpu_seconds_per_million.unwrap() - 500.0).abs() < 1e-9);
        assert_eq!(phase.latency.unwrap().p50, 7);
        let phase = phase.with_memory(Some(5_000), Some(12_000));
        assert_eq!(phase.bytes_each, Some(7));
        let mut report = report(Messages { lost: 1, ..Messages::default() }, true);
        report.phases.push(phase);
        let text = report.to_string();
        for part in
            ["1000 deliveries in 2.00 s: 500/s", "500.000 s per million, 7 bytes each", "p99 7", "lost 1"]
        {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn an_empty_phase_has_no_cost_per_operation() {
        let latency = Histogram::new_with_bounds(1, 1_000, 3).unwrap();
        let phase = Phase::new("deliver", "deliveries", 0, Duration::ZERO, Some(Duration::ZERO), &latency);
        assert!(phase.latency.is_none() && phase.cpu_seconds_per_million.is_none());
        assert!(phase.with_memory(Some(0), Some(7)).bytes_each.is_none());
        let phase = Phase::new("deliver", "deliveries", 0, Duration::ZERO, None, &latency);
        assert!(phase.per_second.abs() < 1e-9);
    }
}
