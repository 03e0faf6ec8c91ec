//! Unmodified Socket.IO clients that repeatedly connect and disconnect. They run in a separate process
//! (`tests/external/socketio/browsers.js`).
//!
//! Their events are recorded as if each were an MQTT client with a persistent session and QoS 2, because they have the
//! same guarantees. Start at `Browsers::run`.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::select;
use zwerm_oracle::{Ending, EventKind, Filter, Granted, RetainedRead};

use crate::node::{RECOVERY_SECS, ws_address};
use crate::world::{Phase, World};

/// The topic of the events for the room that all browsers join.
pub(super) const TOPIC: &str = "$io/main/to/browsers/beat";
/// The filter that is equivalent to membership in that room.
const FILTER: &str = "$io/main/to/browsers/+";

/// The set of all Socket.IO clients.
pub(super) struct Browsers {
    world: Rc<World>,
    count: u16,
    known: HashMap<String, Browser>,
    is_settled: bool,
}

/// The state needed to record one browser in the history.
#[derive(Debug)]
struct Browser {
    id: Arc<str>,
    connection: u32,
    /// Events have no packet IDs. Each must arrive exactly once, so each is assigned a new one.
    packet_id: u16,
}

/// One line of the script's output.
#[derive(Debug, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case")]
enum BrowserEvent {
    Connected { browser: String, present: bool },
    Joins { browser: String },
    Joined { browser: String },
    Got { browser: String, message: u64 },
    Ended { browser: String },
    Leaves { browser: String },
    Settled { is_settled: bool },
    Found { trouble: String },
}

impl Browsers {
    pub(super) fn new(world: Rc<World>, count: u16) -> Self {
        Self { world, count, known: HashMap::new(), is_settled: false }
    }

    /// Runs until the run is over and all browsers have disconnected.
    pub(super) async fn run(mut self) {
        self.world.unfinished(true);
        if let Err(error) = self.listen().await {
            self.world.record_failure(format!("the Socket.IO clients failed: {error:#}"));
        }
        self.set_settled(true);
    }

    async fn listen(&mut self) -> Result<()> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../external/socketio");
        ensure!(
            dir.join("node_modules").is_dir(),
            "the Socket.IO clients are not installed: run ./tests/tools/prepare, or pass --browsers 0"
        );
        let mqtt = self.world.addresses();
        let list = |addresses: &mut dyn Iterator<Item = SocketAddr>| {
            addresses.map(|address| address.to_string()).collect::<Vec<_>>().join(",")
        };
        let mut command = Command::new("node");
        command.arg(dir.join("browsers.js")).args(["--count", &self.count.to_string()]);
        command.args(["--endpoints", &list(&mut mqtt.iter().copied())]);
        command.args(["--ws", &list(&mut mqtt.iter().copied().map(ws_address))]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut input = child.stdin.take();
        let mut lines = BufReader::new(child.stdout.take().context("no standard output")?).lines();
        let mut phases = self.world.phases();
        loop {
            select! {
                line = lines.next_line() => match line? {
                    Some(line) => self.handle_event(serde_json::from_str(&line).with_context(|| line.clone())?),
                    None => break,
                },
                changed = phases.changed(), if input.is_some() => match self.world.phase() {
                    Phase::Load if changed.is_ok() => {}
                    Phase::Settle => if let Some(input) = &mut input { input.write_all(b"rest\n").await? },
                    _ => input = None,
                },
            }
        }
        ensure!(child.wait().await?.success() && input.is_none(), "browsers.js failed or exited early");
        Ok(())
    }

    fn handle_event(&mut self, event: BrowserEvent) {
        match event {
            BrowserEvent::Connected { browser, present } => {
                self.known(browser.clone()).connection += 1;
                self.record(
                    browser.clone(),
                    EventKind::Connect { clean: false, expiry: RECOVERY_SECS, will: None },
                );
                self.record(browser, EventKind::ConnAck { present, expiry: None });
            }
            BrowserEvent::Joins { browser } => {
                let filter =
                    Filter { filter: FILTER.into(), qos: 2, no_local: false, retained: RetainedRead::Always };
                self.record(browser, EventKind::Subscribe { packet_id: 0, filters: vec![filter] });
            }
            BrowserEvent::Joined { browser } => {
                self.record(browser, EventKind::SubAck { packet_id: 0, granted: vec![Granted::QoS(2)] });
            }
            BrowserEvent::Got { browser, message } => {
                let known = self.known(browser.clone());
                known.packet_id = known.packet_id.wrapping_add(1);
                let packet_id = Some(known.packet_id);
                let topic = TOPIC.into();
                let qos = 2;
                let what = EventKind::Delivered { message, topic, qos, retain: false, dup: false, packet_id };
                self.record(browser, what);
            }
            BrowserEvent::Ended { browser } => self.record(browser, EventKind::End(Ending::Lost)),
            BrowserEvent::Leaves { browser } => {
                let ending = Ending::Disconnected { confirmed: false, expiry: Some(0) };
                self.record(browser, EventKind::End(ending));
            }
            BrowserEvent::Settled { is_settled } => self.set_settled(is_settled),
            BrowserEvent::Found { trouble } => self.world.record_failure(trouble),
        }
    }

    fn known(&mut self, browser: String) -> &mut Browser {
        let new = Browser { id: browser.as_str().into(), connection: 0, packet_id: 0 };
        self.known.entry(browser).or_insert(new)
    }

    fn record(&mut self, browser: String, what: EventKind) {
        let Browser { id, connection, .. } = self.known(browser);
        let id = Arc::clone(id);
        let connection = *connection;
        self.world.record(&id, connection, what);
    }

    /// Sets whether all browsers are in the room and every disconnect has been reported.
    fn set_settled(&mut self, is_settled: bool) {
        if is_settled != self.is_settled {
            self.is_settled = is_settled;
            self.world.unfinished(!is_settled);
        }
    }
}
