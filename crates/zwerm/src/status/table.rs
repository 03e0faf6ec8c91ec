//! Renders a status report as text tables.
//!
//! Each column is as wide as its widest cell, and numbers are right-aligned. Start at [`draw`].

use std::fmt::Write as _;

use zwerm_api_types::{
    Alarm, DrainState, GroupRow, Levels, NodeState, Rebuilt, Severity, Shards, SpaceState, VoterRole,
};
use zwerm_terminal::{count, one_line, size};

use super::report::{NodeReport, Report};

/// The placeholder for an unknown value.
const UNKNOWN: &str = "?";

/// The alarms whose conditions the report describes in lines of their own.
const DESCRIBED_ALARMS: [&str; 7] = [
    "shard_unavailable",
    "shard_at_min_quorum",
    "storage_damaged",
    "disk_full",
    "disk_space_low",
    "fsync_disabled",
    "configuration_problem",
];

/// Renders the whole report.
pub(crate) fn draw(report: &Report) -> String {
    let mut page = headline(report);
    page.push_str(&features(report));
    page.push_str(&zones(report));
    page.push('\n');
    page.push_str(&nodes(report));
    for node in &report.nodes {
        if let Some(error) = &node.error {
            line(&mut page, &format!("{} is unreachable: {error}", node.name));
        }
        let reasons = node.status.as_ref().map(|status| &status.known.readiness.reasons);
        if let Some(reasons) = reasons.filter(|reasons| !reasons.is_empty()) {
            line(&mut page, &format!("{} is not ready: {}", node.name, reasons.join(", ")));
        }
        for problem in node.status.iter().flat_map(|status| &status.known.problems) {
            line(&mut page, &format!("{} has a PROBLEM: {problem}", node.name));
        }
        let storage = node.status.as_ref().map(|status| &status.known.storage);
        if let Some(Rebuilt { cause, damaged_copy }) = storage.and_then(|storage| storage.rebuilt.as_ref()) {
            let copy = damaged_copy.as_ref().map(|copy| format!("; the damaged data is kept in {copy}"));
            line(
                &mut page,
                &format!(
                    "{} was rebuilt after storage damage: {cause}{}",
                    node.name,
                    copy.unwrap_or_default()
                ),
            );
        }
        if let Some(storage) = storage.filter(|storage| !storage.survives_power_loss) {
            line(
                &mut page,
                &format!(
                    "{} has WEAKER durability: storage.sync = {:?}, so acknowledged data is lost if its machine fails",
                    node.name, storage.sync
                ),
            );
        }
    }
    for alarm in report.alarms.iter().filter(|alarm| !DESCRIBED_ALARMS.contains(&alarm.name.as_str())) {
        line(&mut page, &describe(alarm));
    }
    if !report.groups.is_empty() {
        page.push('\n');
        page.push_str(&groups(report));
    }
    page
}

fn describe(Alarm { name, severity, message, remedy, .. }: &Alarm) -> String {
    let label = match severity {
        Severity::Warning => "ALARM",
        Severity::Critical => "CRITICAL ALARM",
    };
    one_line(&format!("{label} {name}: {message} {remedy}"))
}

fn line(page: &mut String, text: &str) {
    page.push_str(text);
    page.push('\n');
}

fn headline(report: &Report) -> String {
    // No shard is open yet, so every count would be 0.
    if (1..report.levels.oldest).contains(&report.levels.cluster) {
        let id = report.cluster_id.as_deref().unwrap_or_default();
        return format!("cluster {id}: its data is opened once the feature level has risen\n");
    }
    let up = report.nodes.iter().filter(|node| state(node) == "up").count();
    let routes = report.answers().map(|status| status.known.sessions.routes).max().unwrap_or(0);
    let connected: u64 = report.answers().map(|status| status.known.sessions.connected).sum();
    let sum = |of: fn(&GroupRow) -> Option<u64>| report.groups.iter().filter_map(of).sum::<u64>();
    format!(
        "cluster {}: {up} of {} up, {} connected, {}, {}\n{} ({} offline), {} queued for them ({})\n",
        report.cluster_id.as_deref().unwrap_or("(not bootstrapped yet)"),
        count(report.nodes.len() as u64, "node"),
        count(connected, "client"),
        count(routes, "route"),
        count(sum(|group| group.retained), "retained message"),
        count(sum(|group| group.sessions), "persistent session"),
        sum(|group| group.offline),
        count(sum(|group| group.queued_messages), "message"),
        size(sum(|group| group.queued_bytes)),
    )
}

/// Describes the feature level, the nodes that block its upgrade, the replication factor and the quorum health. It is
/// empty until the cluster is formed.
pub(crate) fn features(report: &Report) -> String {
    let Levels { cluster, newest, held_back_by, .. } = &report.levels;
    if *cluster == 0 {
        return String::new();
    }
    let blocked = match held_back_by.as_slice() {
        [] => String::new(),
        nodes => format!(" (upgrade to {newest} blocked by {})", nodes.join(", ")),
    };
    format!(
        "feature level {cluster}{blocked}, {} of each shard\n{}",
        count(report.replicas.into(), "replica"),
        quorum_warnings(report)
    )
}

/// Warns about shards that are unavailable or at minimum quorum. The latter is omitted for a single node, where it is
/// always true.
fn quorum_warnings(report: &Report) -> String {
    let Shards { all, unavailable, one_failure_away } = report.shards;
    let mut warnings = String::new();
    if unavailable > 0 {
        warnings += &format!(
            "{unavailable} of {all} shards are UNAVAILABLE: quorum lost, because most of their nodes are down\n"
        );
    }
    if one_failure_away > 0 && report.nodes.len() > 1 {
        warnings += &format!(
            "{one_failure_away} of {all} shards are at minimum quorum: one more node failure can make them \
             unavailable\n"
        );
    }
    warnings
}

/// Lists the nodes of each zone, and says so if the cluster depends on none. It is empty if no node has a zone.
fn zones(report: &Report) -> String {
    if report.zones.is_empty() {
        return String::new();
    }
    let nodes_in = |zone: Option<&str>| {
        let members = report.nodes.iter().filter_map(|node| node.member.as_ref());
        let members = members.filter(|member| member.zone.as_deref() == zone);
        members.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    let listed = report.zones.iter().map(|zone| format!("{} ({})", zone.name, nodes_in(Some(&zone.name))));
    let listed = listed.collect::<Vec<_>>().join(", ");
    let is_independent =
        report.zones.iter().all(|zone| zone.dependent_shards == 0 && !zone.control_group_depends);
    let verdict = match nodes_in(None).as_str() {
        "" if is_independent => "the cluster survives the loss of any zone".to_owned(),
        "" => "the loss of a zone can STOP shards".to_owned(),
        unknown => format!("no zone is set for {unknown}"),
    };
    one_line(&format!("{}: {listed}; {verdict}", count(report.zones.len() as u64, "zone"))) + "\n"
}

/// Returns a short label for the state of a node.
pub(crate) fn state(node: &NodeReport) -> &'static str {
    match (&node.member, &node.status) {
        (Some(member), _) if member.state == NodeState::Down && member.leaving => "being removed",
        (Some(member), _) if member.state == NodeState::Down => "down",
        (Some(member), _) if member.suspended => "suspended",
        (Some(member), Some(_)) if member.leaving => "leaving",
        (_, None) => "unreachable",
        (None, Some(_)) => "alone",
        (Some(_), Some(status)) if status.known.drain.state == DrainState::Draining => "draining",
        (Some(_), Some(status)) if status.known.drain.state == DrainState::Drained => "drained",
        (Some(_), Some(status)) if status.known.readiness.ready => "up",
        (Some(_), Some(_)) => "not ready",
    }
}

/// Returns a label for the state of a node's storage. For a node that does not respond, it uses the flags in the
/// membership record.
fn storage_state(node: &NodeReport) -> &'static str {
    let Some(storage) = node.status.as_ref().map(|status| &status.known.storage) else {
        return match &node.member {
            Some(member) if member.damaged => "damaged",
            Some(member) if member.full => "full",
            _ => UNKNOWN,
        };
    };
    match storage.space.as_ref().map(|space| space.state) {
        _ if storage.damage.is_some() => "damaged",
        Some(SpaceState::Full) => "full",
        _ if storage.catching_up => "catching up",
        Some(SpaceState::Low) => "low",
        Some(SpaceState::Ok) => "ok",
        None => UNKNOWN,
    }
}

/// Returns the node's role in the control group.
pub(crate) fn role(node: &NodeReport) -> &'static str {
    node.member.as_ref().map_or("-", |member| match member.role {
        VoterRole::Leader => "leader",
        VoterRole::Voter => "voter",
        VoterRole::Learner => "learner",
    })
}

fn nodes(report: &Report) -> String {
    let mut table = Table::new(&[
        "<NODE",
        "<STATE",
        "<CONTROL",
        ">CLIENTS",
        ">SUBS",
        ">MSG IN/S",
        ">MSG OUT/S",
        ">KIN/S",
        ">KOUT/S",
        ">CONN/S",
        ">DROPPED",
        ">DISK",
        ">FREE",
        "<STORAGE",
        "<SYNC",
        ">SYNC P99",
        ">UPTIME",
        "<MQTT",
        "<ID",
    ]);
    for node in &report.nodes {
        let cell = |of: &dyn Fn(&zwerm_api_types::Status) -> String| {
            node.status.as_ref().map_or_else(|| UNKNOWN.to_owned(), of)
        };
        let role = role(node);
        table.row(vec![
            node.name.clone(),
            state(node).to_owned(),
            role.to_owned(),
            cell(&|status| status.known.sessions.connected.to_string()),
            cell(&|status| status.known.sessions.subscriptions.to_string()),
            cell(&|status| rate(status.rates.messages_in)),
            cell(&|status| rate(status.rates.messages_out)),
            cell(&|status| rate(status.rates.bytes_in / 1000.0)),
            cell(&|status| rate(status.rates.bytes_out / 1000.0)),
            cell(&|status| rate(status.rates.connects)),
            cell(&|status| status.known.totals.messages_dropped.to_string()),
            cell(&|status| status.known.storage.size_bytes.map_or(UNKNOWN.to_owned(), size)),
            cell(&|status| {
                status.known.storage.space.as_ref().map_or(UNKNOWN.to_owned(), |space| size(space.free_bytes))
            }),
            storage_state(node).to_owned(),
            cell(&|status| status.known.storage.sync.clone()),
            cell(&|status| {
                status.known.storage.sync_p99_ms.map_or("-".to_owned(), |ms| format!("{ms:.1} ms"))
            }),
            cell(&|status| uptime(status.known.node.uptime_s)),
            node.member.as_ref().map_or_else(|| "-".to_owned(), |member| member.mqtt_addr.clone()),
            node.id.to_string(),
        ]);
    }
    table.draw()
}

fn groups(report: &Report) -> String {
    let mut table = Table::new(&[
        "<GROUP",
        "<LEADER",
        ">TERM",
        ">LAST",
        ">COMMITTED",
        ">APPLIED",
        ">SNAPSHOT",
        ">CLIENTS",
        ">RETAINED",
        ">SESSIONS",
        ">OFFLINE",
        ">QUEUED",
        ">BYTES",
        "<VOTERS",
        "<LAG",
    ]);
    for group in &report.groups {
        let mut voters: Vec<_> = group.voters.iter().map(|id| report.name(*id)).collect();
        voters.sort();
        table.row(vec![
            group.group.clone(),
            group.leader.map_or_else(|| "none".to_owned(), |id| report.name(id)),
            group.term.to_string(),
            position(group.last_log),
            position(group.committed),
            position(group.applied),
            position(group.snapshot),
            position(group.clients),
            position(group.retained),
            position(group.sessions),
            position(group.offline),
            position(group.queued_messages),
            group.queued_bytes.map_or_else(|| "-".to_owned(), size),
            voters.join(" "),
            lag(report, group),
        ]);
    }
    table.draw()
}

/// Formats the replication lag of a group, naming only the replicas that are behind.
fn lag(report: &Report, group: &GroupRow) -> String {
    let behind: Vec<_> = group
        .lag
        .iter()
        .filter(|lag| lag.entries > 0)
        .map(|lag| format!("{} {}", report.name(lag.node), lag.entries))
        .collect();
    match (group.lag.is_empty(), behind.is_empty()) {
        (true, _) => "-".to_owned(),
        (false, true) => "0".to_owned(),
        (false, false) => behind.join(", "),
    }
}

fn position(index: Option<u64>) -> String {
    index.map_or_else(|| "-".to_owned(), |index| index.to_string())
}

pub(crate) fn rate(per_second: f64) -> String {
    if (0.05..9.95).contains(&per_second) { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

pub(crate) fn uptime(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

/// A text table. Each heading begins with `<` for a left-aligned column or `>` for a right-aligned one.
pub(crate) struct Table {
    headings: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(headings: &'static [&'static str]) -> Self {
        Self { headings, rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    pub(crate) fn draw(&self) -> String {
        let titles: Vec<String> =
            self.headings.iter().map(|h| h.trim_start_matches(['<', '>']).to_owned()).collect();
        let widths: Vec<usize> = (0..titles.len()).map(|column| self.width(column, &titles)).collect();
        let mut text = String::new();
        for row in std::iter::once(&titles).chain(&self.rows) {
            let mut line = String::new();
            for ((cell, heading), &width) in row.iter().zip(self.headings).zip(&widths) {
                // Writing to a `String` cannot fail.
                let written = if heading.starts_with('>') {
                    write!(line, "{cell:>width$}  ")
                } else {
                    write!(line, "{cell:<width$}  ")
                };
                let _ = written;
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }

    fn width(&self, column: usize, titles: &[String]) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column)).chain(titles.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::report;
    use super::*;

    #[test]
    fn cluster_with_a_dead_node_renders_as_expected() {
        let page = draw(&report());
        let wanted = "\
cluster 5f2c: 2 of 3 nodes up, 30 clients connected, 12 routes, 10 retained messages
6 persistent sessions (4 offline), 40000 messages queued for them (10.5 MB)
feature level 1 (upgrade to 2 blocked by node-3), 3 replicas of each shard
5 of 16 shards are at minimum quorum: one more node failure can make them unavailable

NODE    STATE  CONTROL  CLIENTS  SUBS  MSG IN/S  MSG OUT/S  KIN/S  KOUT/S  CONN/S  DROPPED    DISK     FREE  STORAGE  SYNC   SYNC P99  UPTIME  MQTT            ID
node-1  up     leader        10    20      1234          0      0       0       0        0  1.5 MB  80.0 GB  ok       fsync    2.5 ms   1h01m  127.0.0.1:1883  0000000000000001
node-2  up     voter         20    20      1234          0      0       0       0        0  1.5 MB  80.0 GB  ok       os            -   1h01m  127.0.0.1:1884  0000000000000002
node-3  down   voter          ?     ?         ?          ?      ?       ?       ?        ?       ?        ?  ?        ?             ?       ?  127.0.0.1:1885  0000000000000003
node-2 has a PROBLEM: a changed file cannot be used
node-2 has WEAKER durability: storage.sync = \"os\", so acknowledged data is lost if its machine fails
node-3 is unreachable: did not answer
ALARM node_down: node-3 is down. Restart it.

GROUP     LEADER  TERM  LAST  COMMITTED  APPLIED  SNAPSHOT  CLIENTS  RETAINED  SESSIONS  OFFLINE  QUEUED   BYTES  VOTERS         LAG
control   node-1     2   122        120      120         -        -         -         -        -       -       -  node-1 node-2  node-2 3
shard-9   node-1     1     9          7        7         -        4         5         3        2   20000  5.2 MB  node-1 node-2  node-2 3
shard-10  node-1     1     9          7        7         -        4         5         3        2   20000  5.2 MB  node-1 node-2  node-2 3
";
        assert_eq!(page, wanted, "\n{page}");
    }

    #[test]
    fn a_suspended_node_is_not_counted_as_up() {
        let mut report = report();
        report.nodes[1].member.as_mut().unwrap().suspended = true;
        assert_eq!(report.nodes.iter().map(state).collect::<Vec<_>>(), ["up", "suspended", "down"]);
        assert!(headline(&report).contains("1 of 3 nodes up"));
    }

    #[test]
    fn zones_are_listed_with_their_nodes_and_a_verdict() {
        let described = |names: &[&str], dependent_shards| {
            let mut report = report();
            for (node, name) in report.nodes.iter_mut().zip(names) {
                node.member.as_mut().unwrap().zone = Some((*name).to_owned());
                let zone = zwerm_api_types::Zone {
                    name: (*name).to_owned(),
                    dependent_shards,
                    ..Default::default()
                };
                report.zones.push(zone);
            }
            zones(&report)
        };
        let all = "3 zones: a (node-1), b (node-2), c (node-3)";
        assert_eq!(
            described(&["a", "b", "c"], 0),
            format!("{all}; the cluster survives the loss of any zone\n")
        );
        assert_eq!(described(&["a", "b", "c"], 1), format!("{all}; the loss of a zone can STOP shards\n"));
        assert_eq!(described(&["a"], 0), "1 zone: a (node-1); no zone is set for node-2 node-3\n");
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([0, 1, 2].map(|routes| count(routes, "route")), ["0 routes", "1 route", "2 routes"]);
        assert_eq!([rate(0.04), rate(0.25), rate(9.96), rate(1234.4)], ["0", "0.2", "10", "1234"]);
        assert_eq!([size(0), size(999), size(1_000), size(1_500_000)], ["0 B", "999 B", "1.0 kB", "1.5 MB"]);
        assert_eq!(
            [uptime(59), uptime(61), uptime(3_700), uptime(90_000)],
            ["59s", "1m01s", "1h01m", "1d01h"]
        );
    }
}
