//! The scaling dimensions, their metrics and the expected scaling. The entry point is [`SERIES`].

use crate::work::{Measure, Work};

/// One scaling dimension.
#[derive(Debug)]
pub struct Series {
    /// The title of its table.
    pub name: &'static str,
    /// Sizes, the smallest first.
    pub points: &'static [Point],
    /// Configuration of zwerm that it needs.
    pub settings: &'static [&'static str],
    /// The workloads to run at each size.
    pub loads: &'static [Load],
}

/// A size.
#[derive(Debug)]
pub struct Point {
    /// The column header.
    pub name: &'static str,
    /// The value of the scaled quantity.
    pub size: u64,
    /// Nodes of the cluster.
    pub nodes: u16,
}

/// A workload that runs at each size on a newly started cluster.
#[derive(Debug)]
pub struct Load {
    /// The workload.
    pub workload: Workload,
    /// The metrics to report.
    pub figures: &'static [Figure],
}

/// The kind of workload.
#[derive(Debug, Clone, Copy)]
pub enum Workload {
    /// `zwerm bench` with the arguments for a size; publishers on the first node, subscribers on the second if there is one.
    Bench(fn(u64) -> String),
    /// Stay idle for this many seconds.
    Idle(u64),
}

/// A table row.
#[derive(Debug)]
pub struct Figure {
    /// The row label, including the unit.
    pub name: &'static str,
    /// The metric.
    pub measure: Measure,
    /// How it should grow, and why.
    pub expected: &'static str,
}

impl Series {
    /// The lines of its table: load and figure.
    pub fn figures(&self) -> impl Iterator<Item = (&'static Load, &'static Figure)> {
        let loads: &'static [Load] = self.loads;
        loads.iter().flat_map(|load| load.figures.iter().map(move |figure| (load, figure)))
    }
}

impl Load {
    /// Returns the `zwerm bench` arguments for a size, or `None` for an idle workload.
    #[must_use]
    pub fn line(&self, point: &Point) -> Option<String> {
        match self.workload {
            Workload::Bench(line) => Some(line(point.size)),
            Workload::Idle(_) => None,
        }
    }

    /// Describes the workload across its range of sizes.
    #[must_use]
    pub fn description(&self, points: &[Point]) -> String {
        match (self.workload, points) {
            (Workload::Idle(seconds), _) => format!("none for {seconds} s"),
            (Workload::Bench(line), [first, .., last]) => {
                let first = line(first.size);
                let last = line(last.size);
                if first == last {
                    format!("`zwerm bench {last}`")
                } else {
                    format!("`zwerm bench {first}` to `{last}`")
                }
            }
            (Workload::Bench(line), points) => {
                points.iter().map(|point| format!("`zwerm bench {}`", line(point.size))).collect()
            }
        }
    }

    /// Returns the work for the arguments from [`line`](Self::line).
    pub(super) fn work<'a>(&self, line: Option<&'a str>) -> Work<'a> {
        match (self.workload, line) {
            (Workload::Idle(seconds), _) => Work::Idle(seconds),
            (Workload::Bench(_), line) => Work::Bench(line.unwrap_or_default()),
        }
    }
}

const fn point(name: &'static str, size: u64) -> Point {
    Point { name, size, nodes: 1 }
}

const fn nodes(name: &'static str, nodes: u16) -> Point {
    Point { name, size: nodes as u64, nodes }
}

const fn figure(name: &'static str, measure: Measure, expected: &'static str) -> Figure {
    Figure { name, measure, expected }
}

const CPU: Measure = Measure::CpuPerMillion("deliver");

/// Returns a publisher's in-flight limit for a payload size: about 4 MiB, but between 4 and 100 messages.
fn max_inflight(size: u64) -> u64 {
    ((4 << 20) / size).clamp(4, 100)
}

const THOUSAND_TO_MILLION: &[Point] = &[
    point("1,000", 1_000),
    point("10,000", 10_000),
    point("100,000", 100_000),
    point("1,000,000", 1_000_000),
];

/// All series.
pub const SERIES: &[Series] = &[
    Series {
        name: "idle connections",
        points: &[point("1,000", 1_000), point("5,000", 5_000), point("15,000", 15_000)],
        // Rate-limited connects cost more, because they are batched less.
        settings: &["limits.connect_rate=0"],
        loads: &[
            Load {
                workload: Workload::Bench(|size| format!("connect --connections {size}")),
                figures: &[
                    figure(
                        "CPU s per million connects",
                        Measure::CpuPerMillion("connect"),
                        "flat: a claim in a shard each",
                    ),
                    figure(
                        "bytes each",
                        Measure::BytesPerConnection,
                        "flat; a node's fixed overhead is amortized",
                    ),
                ],
            },
            Load {
                workload: Workload::Bench(|size| {
                    format!("pub-sub --pairs 10 -q 1 --seconds 3 --idle-connections {size}")
                }),
                figures: &[figure(
                    "CPU s per million deliveries, 10 pairs, QoS 1",
                    CPU,
                    "flat: idle connections are not visited",
                )],
            },
        ],
    },
    Series {
        name: "filters",
        points: THOUSAND_TO_MILLION,
        settings: &[],
        loads: &[
            Load {
                workload: Workload::Bench(|size| {
                    format!("pub-sub --pairs 10 --seconds 3 --idle-filters {size}")
                }),
                figures: &[
                    figure(
                        "CPU s per million filters subscribed",
                        Measure::CpuPerMillion("filters"),
                        "logarithmic: sorted maps; control snapshots are linear",
                    ),
                    figure(
                        "bytes each",
                        Measure::BytesEach("filters"),
                        "flat; a node's fixed overhead is amortized",
                    ),
                    figure(
                        "CPU s per million deliveries, 10 pairs, QoS 0",
                        CPU,
                        "flat: one lookup by topic, then cached",
                    ),
                ],
            },
            Load {
                workload: Workload::Bench(|size| {
                    format!("pub-sub --pairs 10 -q 1 --seconds 3 --idle-filters {size}")
                }),
                figures: &[figure("the same, QoS 1", CPU, "flat")],
            },
        ],
    },
    Series {
        name: "nodes",
        points: &[nodes("1", 1), nodes("3", 3), nodes("5", 5)],
        settings: &[],
        loads: &[
            Load {
                workload: Workload::Bench(|_| "pub-sub --pairs 10 --seconds 3".to_owned()),
                figures: &[figure(
                    "CPU s of all nodes per million deliveries, 10 pairs, QoS 0",
                    CPU,
                    "a step from 1 to 3 (messages are forwarded), then flat",
                )],
            },
            Load {
                workload: Workload::Bench(|_| "pub-sub --pairs 10 -q 1 --seconds 3".to_owned()),
                figures: &[figure("the same, QoS 1", CPU, "the same step, then flat")],
            },
            Load {
                workload: Workload::Idle(5),
                figures: &[figure(
                    "% of a core, all nodes, idle",
                    Measure::IdlePercent,
                    "linear in replicas (17, 51, 53) plus a cost per node, not quadratic in nodes",
                )],
            },
        ],
    },
    Series {
        name: "payload size",
        points: &[
            point("16 B", 16),
            point("256 B", 256),
            point("4 KiB", 4 << 10),
            point("64 KiB", 64 << 10),
            point("1 MiB", 1 << 20),
        ],
        settings: &["mqtt.max_packet_size=2MiB"],
        loads: &[Load {
            workload: Workload::Bench(|size| {
                format!("pub-sub --pairs 2 -q 1 --seconds 3 --size {size} --inflight {}", max_inflight(size))
            }),
            figures: &[
                figure(
                    "CPU s per million deliveries",
                    CPU,
                    "flat while the message costs more than its bytes, then linear",
                ),
                figure(
                    "CPU s per GiB",
                    Measure::CpuPerGib("deliver"),
                    "falls to what copying through two sockets costs",
                ),
            ],
        }],
    },
    Series {
        name: "messages in a durable queue",
        points: THOUSAND_TO_MILLION,
        settings: &[],
        loads: &[Load {
            workload: Workload::Bench(|size| format!("durable --publishers 4 --messages {}", size / 4)),
            figures: &[
                figure(
                    "CPU s per million queued",
                    Measure::CpuPerMillion("queue"),
                    "flat or falling: batches grow to their bound",
                ),
                figure(
                    "CPU s per million consumed",
                    Measure::CpuPerMillion("take"),
                    "flat: read in pages, from any position",
                ),
                figure(
                    "resident bytes each",
                    Measure::BytesEach("queue"),
                    "falls to the size of a list entry: a node's fixed write overhead is amortized",
                ),
            ],
        }],
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;

    use super::*;
    use crate::work::load;

    #[test]
    fn command_lines_parse_and_names_are_unique() {
        let endpoints = [SocketAddr::from(([127, 0, 0, 1], 1))];
        for series in SERIES {
            assert!(series.points.is_sorted_by_key(|point| point.size), "{}", series.name);
            for (load_of, point) in
                series.loads.iter().flat_map(|load| series.points.iter().map(move |point| (load, point)))
            {
                if let Some(line) = load_of.line(point) {
                    load(&line, &endpoints, &[], false).unwrap();
                }
            }
            let figures: BTreeSet<&str> = series.figures().map(|(_, figure)| figure.name).collect();
            assert_eq!(figures.len(), series.figures().count(), "{}", series.name);
        }
        let names: BTreeSet<&str> = SERIES.iter().map(|series| series.name).collect();
        assert_eq!(names.len(), SERIES.len());
    }

    #[test]
    fn large_payloads_are_few_at_a_time() {
        assert_eq!([16, 4 << 10, 64 << 10, 1 << 20].map(max_inflight), [100, 100, 64, 4]);
    }
}
