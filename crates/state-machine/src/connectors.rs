//! The definitions of connectors as replicated in the control group, and what the nodes report about them.
//!
//! A definition is opaque JSON here, so a node keeps those that it cannot parse. The sessions of a connector are in the
//! shards, and cannot be deleted together with it. The record therefore stays until one node, the cleaner, has deleted
//! them, and their client IDs are not used again before that. Start at [`Connectors::apply`].

use std::sync::Arc;

use imbl::OrdMap;

use crate::level::{CHECKPOINTS, Level};
use crate::limits::{
    MAX_CONNECTOR_BYTES, MAX_CONNECTOR_PROBLEMS, MAX_CONNECTOR_TEXT, MAX_CONNECTOR_WORKERS, MAX_CONNECTORS,
    MAX_TEXT,
};
use crate::recent_ids::RecentIds;
use crate::records::control_record::Record;
use crate::records::set_connector::Change;
use crate::records::{
    Connector, ConnectorCleanup, ConnectorReport, ConnectorsHead, PauseConnector, PutConnector, Refusal,
    SaveCheckpoint, SetConnector, StreamSettings, WorkerReady,
};

/// Why the connectors of a restored cluster are paused.
const RESTORED: &str =
    "restored from a backup; provide its secret files, and resume it when it may write to the remote system";
const RESTORED_STREAM: &str = "restored from a backup; resume it when max_age may remove its old messages";

/// The connectors and the reports of the nodes. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub struct Connectors {
    /// The connectors by name, including deleted ones that still have sessions.
    records: OrdMap<String, Arc<Connector>>,
    /// The latest report of each node.
    reports: OrdMap<u64, Arc<ConnectorReport>>,
    version: u64,
    recent: RecentIds,
}

impl Connector {
    /// Returns whether it was deleted, and only waits for its sessions to be deleted too.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.workers == 0
    }

    /// Returns whether sessions beyond those of its workers may exist.
    #[must_use]
    pub fn needs_cleanup(&self) -> bool {
        self.ready.len() > self.workers as usize
    }

    /// Returns whether a worker has put the current version into effect.
    #[must_use]
    pub fn is_ready(&self, worker: u32) -> bool {
        self.ready.get(worker as usize) == Some(&self.version)
    }
}

impl Connectors {
    /// Returns the number of changes to definitions so far, which includes pausing and resuming.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the connectors, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Connector>> {
        self.with_deleted().filter(|connector| !connector.is_deleted())
    }

    /// Like [`iter`](Self::iter), but includes the deleted connectors that still have sessions.
    pub fn with_deleted(&self) -> impl Iterator<Item = &Arc<Connector>> {
        self.records.values()
    }

    /// Returns the connector with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Connector>> {
        self.records.get(name).filter(|connector| !connector.is_deleted())
    }

    /// Returns the settings of the stream with this name.
    #[must_use]
    pub fn stream(&self, name: &str) -> Option<&StreamSettings> {
        self.get(name)?.stream.as_ref()
    }

    /// Returns the connector with this name, deleted or not, if it has sessions that must be deleted.
    #[must_use]
    pub fn awaiting_cleanup(&self, name: &str) -> Option<&Arc<Connector>> {
        self.records.get(name).filter(|connector| connector.needs_cleanup())
    }

    /// Returns the latest report of a node, which may come from an earlier incarnation.
    #[must_use]
    pub fn report(&self, node: u64) -> Option<&ConnectorReport> {
        self.reports.get(&node).map(|report| &**report)
    }

    /// Applies a command. If it changed a definition, the result is the summary for the audit log. `incarnation_of`
    /// returns the incarnation of a node that is up.
    pub(crate) fn apply(
        &mut self,
        set: &SetConnector,
        now_ms: u64,
        level: Level,
        incarnation_of: impl Fn(u64) -> Option<u64>,
    ) -> Result<Option<String>, Refusal> {
        if set.by.len() > MAX_TEXT || set.name.len() > MAX_CONNECTOR_TEXT {
            return Err(Refusal::Invalid);
        }
        if self.recent.contains(set.id) {
            return Ok(None);
        }
        let name = set.name.as_str();
        let summary = match set.change.as_ref().ok_or(Refusal::Invalid)? {
            Change::Put(put) => self.put(name, put, set.id, now_ms, level)?,
            Change::Delete(_) => Some(self.delete(name)?),
            Change::Pause(pause) => self.pause(name, pause)?,
            // The other changes are idempotent. Their IDs are not recorded, so they cannot displace those of operators.
            Change::Ready(ready) => return self.set_ready(name, *ready).map(|()| None),
            Change::Checkpoint(_) if level < CHECKPOINTS => return Err(Refusal::Level),
            Change::Checkpoint(save) => return self.save_checkpoint(name, save).map(|()| None),
            Change::Cleanup(cleanup) => return self.clean_up(name, *cleanup, incarnation_of).map(|()| None),
            Change::Report(report) => return self.set_report(report, incarnation_of).map(|()| None),
        };
        self.recent.push(set.id);
        let Some(summary) = summary else { return Ok(None) };
        self.version += 1;
        if let Some(connector) = self.records.get_mut(name) {
            Arc::make_mut(connector).version = self.version;
        }
        Ok(Some(format!("connector {name}: {summary}")))
    }

    fn put(
        &mut self,
        name: &str,
        put: &PutConnector,
        id: u64,
        now_ms: u64,
        level: Level,
    ) -> Result<Option<&'static str>, Refusal> {
        if name.is_empty()
            || put.document.len() > MAX_CONNECTOR_BYTES
            || !(1..=MAX_CONNECTOR_WORKERS).contains(&put.workers)
        {
            return Err(Refusal::Invalid);
        }
        if self.awaiting_cleanup(name).is_some_and(|old| put.workers > old.workers) {
            return Err(Refusal::Busy);
        }
        let summary = match self.get(name) {
            Some(old) if old.document == put.document => return Ok(None),
            // Another type would consume the history of a stream, and a stream would strand the queue of another type.
            Some(old) if old.stream.is_some() != put.stream.is_some() => return Err(Refusal::Invalid),
            Some(_) => "changed",
            None if self.iter().count() >= MAX_CONNECTORS || self.records.len() >= 2 * MAX_CONNECTORS => {
                return Err(Refusal::Limit);
            }
            None => "new",
        };
        let connector = Arc::make_mut(self.records.entry(name.to_owned()).or_default());
        if connector.is_deleted() {
            connector.checkpoint = (level >= CHECKPOINTS).then(String::new);
        }
        name.clone_into(&mut connector.name);
        connector.document.clone_from(&put.document);
        connector.workers = put.workers;
        connector.stream.clone_from(&put.stream);
        connector.changed_ms = now_ms;
        connector.ready.resize(connector.ready.len().max(put.workers as usize), 0);
        if put.workers > 1 && connector.share == 0 {
            connector.share = id.max(1);
        }
        Ok(Some(summary))
    }

    fn delete(&mut self, name: &str) -> Result<&'static str, Refusal> {
        let connector = self.get_mut(name)?;
        connector.workers = 0;
        connector.document = String::new();
        Ok("deleted")
    }

    fn pause(&mut self, name: &str, pause: &PauseConnector) -> Result<Option<&'static str>, Refusal> {
        if pause.reason.as_ref().is_some_and(|reason| reason.len() > MAX_CONNECTOR_TEXT) {
            return Err(Refusal::Invalid);
        }
        let connector = self.get_mut(name)?;
        if pause.base != 0 && pause.base != connector.version {
            return Err(Refusal::StaleVersion);
        }
        if connector.paused_reason.is_some() == pause.reason.is_some() {
            return Ok(None);
        }
        connector.paused_reason.clone_from(&pause.reason);
        Ok(Some(if pause.reason.is_some() { "paused" } else { "resumed" }))
    }

    fn set_ready(&mut self, name: &str, ready: WorkerReady) -> Result<(), Refusal> {
        let connector = self.get_mut(name)?;
        let is_current = ready.version == connector.version && ready.worker < connector.workers;
        let slot = connector.ready.get_mut(ready.worker as usize).filter(|_| is_current);
        *slot.ok_or(Refusal::StaleVersion)? = ready.version;
        Ok(())
    }

    fn save_checkpoint(&mut self, name: &str, save: &SaveCheckpoint) -> Result<(), Refusal> {
        if save.text.len() > MAX_CONNECTOR_BYTES {
            return Err(Refusal::Limit);
        }
        let connector = self.get_mut(name)?;
        if save.version != connector.version {
            return Err(Refusal::StaleVersion);
        }
        connector.checkpoint = Some(save.text.clone());
        Ok(())
    }

    /// Only one living node may delete sessions. A second one could be so late that it deletes their successors.
    fn clean_up(
        &mut self,
        name: &str,
        cleanup: ConnectorCleanup,
        incarnation_of: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), Refusal> {
        if incarnation_of(cleanup.node) != Some(cleanup.incarnation) {
            return Err(Refusal::StaleIncarnation);
        }
        let is_current = |connector: &&mut Arc<Connector>| {
            connector.needs_cleanup() && connector.version == cleanup.version
        };
        let connector =
            Arc::make_mut(self.records.get_mut(name).filter(is_current).ok_or(Refusal::StaleVersion)?);
        let cleaner = connector.cleaner;
        let incarnation = connector.cleaner_incarnation;
        if cleaner != cleanup.node && incarnation_of(cleaner) == Some(incarnation) {
            return Err(Refusal::Busy);
        }
        if !cleanup.done {
            connector.cleaner = cleanup.node;
            connector.cleaner_incarnation = cleanup.incarnation;
        } else if connector.is_deleted() {
            self.records.remove(name);
        } else {
            connector.ready.truncate(connector.workers as usize);
            connector.cleaner = 0;
            connector.cleaner_incarnation = 0;
        }
        Ok(())
    }

    fn set_report(
        &mut self,
        report: &ConnectorReport,
        incarnation_of: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), Refusal> {
        if incarnation_of(report.node) != Some(report.incarnation) {
            return Err(Refusal::StaleIncarnation);
        }
        let mut texts = report.problems.iter().flat_map(|problem| [&problem.connector, &problem.text]);
        if report.problems.len() > MAX_CONNECTORS * MAX_CONNECTOR_PROBLEMS
            || texts.any(|text| text.len() > MAX_CONNECTOR_TEXT)
        {
            return Err(Refusal::Limit);
        }
        let is_current =
            |(node, old): &(u64, Arc<ConnectorReport>)| incarnation_of(*node) == Some(old.incarnation);
        self.reports = std::mem::take(&mut self.reports).into_iter().filter(is_current).collect();
        self.reports.insert(report.node, Arc::new(report.clone()));
        Ok(())
    }

    fn get_mut(&mut self, name: &str) -> Result<&mut Connector, Refusal> {
        let connector = self.records.get_mut(name).filter(|connector| !connector.is_deleted());
        connector.map(Arc::make_mut).ok_or(Refusal::UnknownConnector)
    }

    /// Assumes that a connector's surplus sessions are gone. Only recovery uses this, when that entry may be lost.
    pub(crate) fn forget_cleanup(&mut self, name: &str) {
        match self.get_mut(name) {
            Ok(connector) => connector.ready.truncate(connector.workers as usize),
            Err(_) => drop(self.records.remove(name)),
        }
    }

    /// Returns the connectors that a restored cluster starts with. They are paused, so that a trial restore does not
    /// write to production systems.
    pub(crate) fn restored(&self) -> Self {
        let pause = |connector: &Arc<Connector>| {
            let reason = if connector.stream.is_some() { RESTORED_STREAM } else { RESTORED };
            let paused_reason = connector.paused_reason.clone().or_else(|| Some(reason.to_owned()));
            (connector.name.clone(), Arc::new(Connector { paused_reason, ..Connector::clone(connector) }))
        };
        Self { records: self.with_deleted().map(pause).collect(), version: self.version, ..Self::default() }
    }

    /// Returns the snapshot records. There are none if no connector was ever defined.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let head = ConnectorsHead { version: self.version, recent: self.recent.to_vec() };
        let head = (self.version > 0).then_some(Record::Connectors(head));
        let connectors = self.with_deleted().map(|connector| Record::Connector(Connector::clone(connector)));
        let reports =
            self.reports.values().map(|report| Record::ConnectorReport(ConnectorReport::clone(report)));
        head.into_iter().chain(connectors).chain(reports)
    }

    pub(crate) fn restore_head(&mut self, head: &ConnectorsHead) {
        self.version = head.version;
        self.recent = RecentIds::restore(&head.recent);
    }

    pub(crate) fn restore_connector(&mut self, connector: Connector) {
        self.records.insert(connector.name.clone(), Arc::new(connector));
    }

    pub(crate) fn restore_report(&mut self, report: ConnectorReport) {
        self.reports.insert(report.node, Arc::new(report));
    }
}
