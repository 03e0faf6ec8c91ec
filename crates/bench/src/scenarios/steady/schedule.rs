//! When each message of a steady run is due, and when each device disconnects.
//!
//! A source is a topic with its own sequence numbers, which stamps and tallies treat as a publisher. There is one for
//! each device, or one in all for a broadcast. The sources take turns at equal intervals. Start at [`Schedule::due`].

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::arguments::{Steady, Workload, time};
use crate::pace::Pace;

/// The valid values of `--rate` and `--churn`.
const RATES: RangeInclusive<f64> = 0.001..=1e7;

/// The clients send no PINGREQ, so a run must end before their keep-alive does.
const MAX_TIME: Duration = Duration::from_secs(18 * 3_600);

/// The time to start one client's task. Messages that were due meanwhile would be sent in a burst.
const START_TIME_PER_CLIENT: Duration = Duration::from_micros(50);

/// The schedule of a run. Times count from when all clients are connected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) sources: u32,
    /// How many clients receive each message.
    pub(super) copies: u32,
    /// The end of the warm-up.
    pub(super) measured_from: Duration,
    /// Nothing is due after this time.
    pub(super) end: Duration,
    /// How long a device stays offline.
    pub(super) away: Duration,
    devices: u32,
    messages: u64,
    pace: Pace,
    churn: Option<Pace>,
}

impl Schedule {
    /// Creates a schedule that measures at least one message.
    ///
    /// # Errors
    /// Fails if a rate or a duration is invalid, or if the churn would lose messages on a correct broker.
    pub(super) fn new(arguments: &Steady) -> Result<Self> {
        let Steady { workload, devices, back_ends, rate, seconds, warm_up, churn, .. } = *arguments;
        check_rate(rate, "--rate")?;
        ensure!(seconds > 0.0, "--seconds must be greater than 0");
        let total = time(warm_up, "--warm-up")?.saturating_add(time(seconds, "--seconds")?);
        ensure!(total <= MAX_TIME, "--warm-up and --seconds must not exceed 18 hours together");
        let (sources, copies) = if workload == Workload::Broadcast { (1, devices) } else { (devices, 1) };
        let rate = rate / f64::from(copies);
        let unmeasured = (warm_up * rate).ceil() as u64;
        let messages = unmeasured + ((seconds * rate).round() as u64).max(1);
        ensure!(u32::try_from(messages).is_ok(), "too many messages: lower --rate or --seconds");
        let begin = START_TIME_PER_CLIENT * (devices + back_ends);
        let intervals = Pace::new(begin, rate, 1, 0);
        Ok(Self {
            sources,
            copies,
            measured_from: intervals.time(unmeasured),
            end: intervals.time(messages),
            away: time_away(arguments)?,
            devices,
            messages,
            // A message is due in the middle of its interval, so that measuring does not start during a broadcast.
            pace: Pace::new((begin + intervals.time(1)) / 2, rate, 1, 0),
            churn: churn.map(|churn| Pace::new(begin, churn, 1, 0)),
        })
    }

    /// Returns the number of deliveries of the whole run.
    pub(super) fn deliveries(&self) -> u64 {
        self.messages * u64::from(self.copies)
    }

    /// Returns when a message of a source is due, or `None` if the run ends before it.
    pub(super) fn due(&self, source: u32, sequence: u32) -> Option<Duration> {
        let index = u64::from(sequence) * u64::from(self.sources) + u64::from(source);
        (index < self.messages).then(|| self.pace.time(index))
    }

    /// Returns when a device that has reconnected `reconnects` times disconnects, or `None` if it stays.
    pub(super) fn departure(&self, device: u32, reconnects: u32) -> Option<Duration> {
        let index = u64::from(reconnects) * u64::from(self.devices) + u64::from(device);
        Some(self.churn?.time(index)).filter(|at| *at < self.end)
    }
}

fn check_rate(rate: f64, flag: &str) -> Result<()> {
    ensure!(RATES.contains(&rate), "{flag} must be between {} and {}", RATES.start(), RATES.end());
    Ok(())
}

/// Validates the options for churn, and returns how long a device stays offline.
fn time_away(arguments: &Steady) -> Result<Duration> {
    let Steady { workload, devices, durable, qos, away, .. } = *arguments;
    let Some(churn) = arguments.churn else { return Ok(Duration::ZERO) };
    check_rate(churn, "--churn")?;
    ensure!(
        workload.is_from_devices() || (durable && qos > 0),
        "--churn needs --durable and QoS 1 or 2 with this workload, because offline devices would miss messages"
    );
    let time = time(away, "--away")?;
    ensure!(churn * away < f64::from(devices), "all devices would be offline: lower --churn or --away");
    Ok(time)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        steady: Steady,
    }

    fn schedule(line: &str) -> Result<Schedule> {
        Schedule::new(&Cli::try_parse_from(format!("steady {line}").split(' '))?.steady)
    }

    #[test]
    fn devices_take_turns_at_equal_intervals() {
        let schedule = schedule("telemetry -d 7 -r 2000 -w 0 --seconds 0.01").unwrap();
        let due: Vec<Duration> = (0..70).filter_map(|index| schedule.due(index % 7, index / 7)).collect();
        assert_eq!((due.len(), schedule.deliveries()), (20, 20));
        assert!(due.windows(2).all(|pair| pair[1] - pair[0] == Duration::from_micros(500)));
        assert_eq!(schedule.departure(0, 0), None);
    }

    #[test]
    fn at_least_one_whole_broadcast_is_measured() {
        let schedule = schedule("broadcast -d 4000 -r 2000 -w 1 --seconds 0.1").unwrap();
        assert_eq!(schedule.deliveries(), 8_000);
        assert_eq!(schedule.due(0, 1), Some(schedule.measured_from + Duration::from_secs(1)));
    }

    #[test]
    fn devices_disconnect_at_the_rate_of_the_churn() {
        let schedule = schedule("state -d 10 --churn 5 -w 0 --seconds 5").unwrap();
        assert_eq!((0..100).filter_map(|index| schedule.departure(index % 10, index / 10)).count(), 25);
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        for (line, flag) in [
            ("state -r 0", "--rate"),
            ("state -r NaN", "--rate"),
            ("state -r 1e7 --seconds 3600", "--rate"),
            ("state --seconds 0", "--seconds"),
            ("state --seconds 1e9", "--seconds"),
            ("state --warm-up=-1", "--warm-up"),
            ("state --churn 0", "--churn"),
            ("state -d 10 --churn 5 --away 2", "--away"),
            ("commands --churn 1", "--durable"),
            ("broadcast --churn 1 --durable -q 0", "QoS 1 or 2"),
        ] {
            assert!(schedule(line).unwrap_err().to_string().contains(flag), "{line}");
        }
    }
}
