//! The sockets of this node and their rooms, for `fetch` requests and for back ends that wait for a command.
//!
//! Start at [`SocketDirectory::fetch`] and [`SocketDirectory::watch`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures::future::join_all;
use futures::stream::{self, Stream, StreamExt as _};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use zwerm_access::ClientKind;
use zwerm_cluster::relay_request::Kind;
use zwerm_cluster::{CommandProgress, NodeId, RelayPiece, RelayRequest, Relays, SocketEntry};
use zwerm_gateway::Counters;
use zwerm_socketio::packet::Namespace;

use super::watch::Watch;

/// The maximum number of sockets that `fetch` returns.
const MAX_LISTED_SOCKETS: usize = 1_000;

/// How long another node may take to list its sockets.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a node that has failed to answer is asked again.
const FETCH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a command is watched for another node that never hangs up.
const MAX_WATCH_TIME: Duration = Duration::from_secs(60);

/// A node neither listed its sockets nor was declared down in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out waiting for a node to list its sockets; the request had no effect, and can be repeated")]
pub struct FetchTimeout;

impl FetchTimeout {
    /// Returns the result of the request.
    pub(super) fn to_json(self) -> String {
        json!({ "error": self.to_string() }).to_string()
    }
}

/// The directory entry of a socket.
#[derive(Debug)]
struct Entry {
    /// Distinguishes this entry from that of an earlier connection of the same socket.
    generation: u64,
    namespace: Namespace,
    user: Option<ByteString>,
    rooms: BTreeSet<String>,
    since_ms: u64,
    /// It has left this node, so `fetch` omits it.
    is_hidden: bool,
    /// It missed the deadline of a command. It is not awaited again until it catches up, so that a client that does not read
    /// cannot hold up a back end repeatedly.
    is_lagging: bool,
}

/// A selector for sockets.
#[derive(Debug, Clone)]
pub(super) struct SocketSelector {
    pub(super) namespace: Namespace,
    /// A socket must be in one of these rooms. An empty list selects all sockets.
    pub(super) rooms: Vec<String>,
    pub(super) except: Vec<String>,
}

impl SocketSelector {
    fn from_request(request: RelayRequest) -> Option<Self> {
        let RelayRequest { namespace, rooms, except, .. } = request;
        Some(Self { namespace: Namespace::new(&namespace)?, rooms, except })
    }

    /// Returns a request about these sockets for another node.
    pub(super) fn request(&self, kind: Kind) -> RelayRequest {
        RelayRequest {
            kind: kind.into(),
            namespace: self.namespace.as_str().to_owned(),
            rooms: self.rooms.clone(),
            except: self.except.clone(),
            ..RelayRequest::default()
        }
    }

    fn selects(&self, id: &str, entry: &Entry) -> bool {
        let is_in = |room: &String| is_in_room(room, id, entry.user.as_deref(), &entry.rooms);
        entry.namespace == self.namespace
            && (self.rooms.is_empty() || self.rooms.iter().any(is_in))
            && !self.except.iter().any(is_in)
    }
}

/// Returns whether a socket is in a room: one that it has joined, its own, or that of its user.
pub(super) fn is_in_room(room: &str, id: &str, user: Option<&str>, rooms: &BTreeSet<String>) -> bool {
    room == id || (user.is_some() && room.strip_prefix('@') == user) || rooms.contains(room)
}

/// The sockets of this node.
#[derive(Debug, Default)]
pub(crate) struct SocketDirectory(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    sockets: HashMap<ByteString, Entry>,
    last_generation: u64,
    /// The commands that are awaited, by ID.
    watches: BTreeMap<u64, (SocketSelector, Watch)>,
}

/// A socket's registration in the directory, which is removed on drop.
#[derive(Debug)]
pub(super) struct Registration {
    counters: Arc<Counters>,
    directory: Arc<SocketDirectory>,
    id: ByteString,
    generation: u64,
    is_hidden: bool,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.hide();
        let State { sockets, watches, .. } = &mut *self.directory.0.lock();
        if self.entry(sockets).is_some() {
            sockets.remove(&self.id);
            watches.values_mut().for_each(|(_, watch)| watch.missing(&self.id));
        }
    }
}

impl Registration {
    fn entry<'a>(&self, sockets: &'a mut HashMap<ByteString, Entry>) -> Option<&'a mut Entry> {
        sockets.get_mut(&self.id).filter(|entry| entry.generation == self.generation)
    }

    /// Counts an event that was sent to the socket.
    pub(super) fn record_sent(&self) {
        self.counters.socketio.events_sent_total.increment();
    }

    /// Counts a message that expired before it could be sent to the socket.
    pub(super) fn record_expired(&self) {
        self.counters.messages_dropped_expired_total.increment();
    }

    /// Returns the Unix time in milliseconds at which the socket connected.
    pub(super) fn since_ms(&self) -> u64 {
        self.entry(&mut self.directory.0.lock().sockets).map_or(0, |entry| entry.since_ms)
    }

    /// Sets the socket's rooms, apart from its own.
    pub(super) fn set_rooms(&self, rooms: &BTreeSet<String>) {
        let State { sockets, watches, .. } = &mut *self.directory.0.lock();
        let Some(entry) = self.entry(sockets) else { return };
        entry.rooms.clone_from(rooms);
        for (selector, watch) in watches.values_mut() {
            // A command for a room that the socket has left may never reach it.
            if watch.waiting().contains(&self.id) && !selector.selects(&self.id, entry) {
                watch.applied(&self.id);
            }
        }
    }

    /// Reports that the socket has carried out a command, or has failed to.
    pub(super) fn finished(&self, command: u64, is_applied: bool) {
        let State { sockets, watches, .. } = &mut *self.directory.0.lock();
        if let Some(entry) = self.entry(sockets) {
            entry.is_lagging = false;
        }
        match watches.get_mut(&command) {
            Some((_, watch)) if is_applied => watch.applied(&self.id),
            Some((_, watch)) => watch.missing(&self.id),
            None => {}
        }
    }

    /// Removes the socket from `fetch` and from the metrics. Commands still wait for it.
    pub(super) fn hide(&mut self) {
        if !std::mem::replace(&mut self.is_hidden, true) {
            self.counters.socketio.sockets_current.decrement();
        }
        if let Some(entry) = self.entry(&mut self.directory.0.lock().sockets) {
            entry.is_hidden = true;
        }
    }
}

/// Watches a command until it is dropped.
struct WatchGuard {
    directory: Arc<SocketDirectory>,
    command: u64,
    changed: Arc<Notify>,
}

impl WatchGuard {
    async fn next(&self) -> Option<CommandProgress> {
        loop {
            let report = self.directory.0.lock().watches.get_mut(&self.command)?.1.report();
            if report.is_some() {
                return report;
            }
            self.changed.notified().await;
        }
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        let State { sockets, watches, .. } = &mut *self.directory.0.lock();
        let Some((_, watch)) = watches.remove(&self.command) else { return };
        for id in watch.waiting() {
            // A hidden socket has moved, and has confirmed the command on another node.
            if let Some(entry) = sockets.get_mut(id).filter(|entry| !entry.is_hidden) {
                entry.is_lagging = true;
            }
        }
    }
}

impl SocketDirectory {
    /// Returns the namespace of a socket of this node, and up to `max_rooms` of the rooms that it has joined.
    pub(super) fn describe(&self, id: &str, max_rooms: usize) -> Option<(String, Vec<String>)> {
        let state = self.0.lock();
        let entry = state.sockets.get(id)?;
        Some((entry.namespace.as_str().to_owned(), entry.rooms.iter().take(max_rooms).cloned().collect()))
    }

    pub(super) fn register(
        self: &Arc<Self>,
        id: &ByteString,
        counters: Arc<Counters>,
        namespace: &Namespace,
        user: Option<&ByteString>,
        since_ms: u64,
    ) -> Registration {
        let mut state = self.0.lock();
        state.last_generation += 1;
        let generation = state.last_generation;
        let entry = Entry {
            generation,
            namespace: namespace.clone(),
            user: user.cloned(),
            rooms: BTreeSet::new(),
            since_ms,
            is_hidden: false,
            is_lagging: false,
        };
        state.sockets.insert(id.clone(), entry);
        counters.socketio.sockets_current.increment();
        Registration { counters, directory: Arc::clone(self), id: id.clone(), generation, is_hidden: false }
    }

    /// Returns the matching sockets on this node.
    fn local_sockets(&self, selector: &SocketSelector) -> Vec<SocketEntry> {
        let state = self.0.lock();
        let matching =
            state.sockets.iter().filter(|(id, entry)| !entry.is_hidden && selector.selects(id, entry));
        let named = matching.take(MAX_LISTED_SOCKETS).map(|(id, entry)| SocketEntry {
            id: id.to_string(),
            user: entry.user.as_deref().unwrap_or_default().to_owned(),
            rooms: entry.rooms.iter().cloned().collect(),
            since_ms: entry.since_ms,
        });
        named.collect()
    }

    /// Returns the matching sockets on all nodes that are up, ordered by connect time.
    pub(super) async fn fetch(
        &self,
        relays: &Relays,
        selector: SocketSelector,
    ) -> Result<Vec<SocketEntry>, FetchTimeout> {
        let requests = other_nodes(relays)
            .into_iter()
            .map(|node| timeout(FETCH_TIMEOUT, fetch_remote(relays, node, &selector)));
        let responses = join_all(requests).await;
        let has_all_nodes = responses.iter().all(Result::is_ok);
        let mut sockets = self.local_sockets(&selector);
        sockets.extend(responses.into_iter().flatten().flatten());
        if !has_all_nodes && !has_all_by_id(&selector.rooms, &sockets) {
            return Err(FetchTimeout);
        }
        sockets.sort_by(|one, other| (one.since_ms, &one.id).cmp(&(other.since_ms, &other.id)));
        sockets.truncate(MAX_LISTED_SOCKETS);
        Ok(sockets)
    }

    /// Returns the response to a `fetch` from another node.
    pub(super) fn handle_fetch(&self, request: RelayRequest) -> RelayPiece {
        let sockets = SocketSelector::from_request(request)
            .map(|selector| self.local_sockets(&selector))
            .unwrap_or_default();
        RelayPiece { sockets, ..RelayPiece::default() }
    }

    /// Lists the sockets of this node that a command is for, and then reports as they carry it out.
    pub(super) fn watch(
        self: &Arc<Self>,
        command: u64,
        selector: SocketSelector,
    ) -> impl Stream<Item = CommandProgress> + Send + use<> {
        let changed = Arc::new(Notify::new());
        let mut state = self.0.lock();
        let expected = state.selected(&selector).map(|(id, _)| id.clone()).collect();
        let mut watch = Watch::new(expected, Arc::clone(&changed));
        state.selected(&selector).filter(|(_, entry)| entry.is_lagging).for_each(|(id, _)| watch.missing(id));
        state.watches.insert(command, (selector, watch));
        let watching = WatchGuard { directory: Arc::clone(self), command, changed };
        stream::unfold(watching, |watching| async move { Some((watching.next().await?, watching)) })
    }

    /// Sends those reports to another node until it hangs up.
    pub(super) async fn report(self: &Arc<Self>, request: RelayRequest, answers: &mpsc::Sender<RelayPiece>) {
        let command = request.command;
        let Some(selector) = SocketSelector::from_request(request) else { return };
        let reports = self.watch(command, selector).take_until(timeout(MAX_WATCH_TIME, answers.closed()));
        let mut reports = pin!(reports);
        while let Some(progress) = reports.next().await
            && answers.send(RelayPiece { progress: Some(progress), ..RelayPiece::default() }).await.is_ok()
        {
        }
    }
}

impl State {
    /// Sockets that are named by their IDs are looked up, so that a command for one socket does not scan all of them.
    fn selected<'a>(
        &'a self,
        selector: &'a SocketSelector,
    ) -> impl Iterator<Item = (&'a ByteString, &'a Entry)> {
        let is_by_id =
            !selector.rooms.is_empty() && selector.rooms.iter().all(|room| ClientKind::of(room).is_socket());
        let ids: BTreeSet<&str> = selector.rooms.iter().filter(|_| is_by_id).map(String::as_str).collect();
        let named = ids.into_iter().filter_map(|id| self.sockets.get_key_value(id));
        let all = (!is_by_id).then_some(&self.sockets).into_iter().flatten();
        named.chain(all).filter(|(id, entry)| selector.selects(id, entry))
    }
}

/// Returns the other nodes that are up.
pub(super) fn other_nodes(relays: &Relays) -> Vec<NodeId> {
    let control = relays.ctx.control.state();
    control.nodes().filter(|node| node.up && node.id != relays.ctx.own.id).map(|node| node.id).collect()
}

/// Returns whether a request names only socket IDs, all of which were found, so that it needs no other node.
fn has_all_by_id(rooms: &[String], found: &[SocketEntry]) -> bool {
    !rooms.is_empty() && rooms.iter().all(|room| found.iter().any(|socket| socket.id == *room))
}

/// Asks a node for its sockets until it answers. A node that is declared down has none.
async fn fetch_remote(relays: &Relays, node: NodeId, selector: &SocketSelector) -> Vec<SocketEntry> {
    let attempt = || async {
        let response = relays.send_request(node, selector.request(Kind::Sockets), Bytes::new()).await;
        let (_pieces, mut answers) = response.ok()?;
        answers.next().await.map(|piece| piece.sockets)
    };
    let answered = async {
        loop {
            match attempt().await {
                Some(sockets) => return sockets,
                None => sleep(FETCH_RETRY_DELAY).await,
            }
        }
    };
    let mut topology = relays.ctx.control.watch_topology();
    let is_down = |_: &u64| !relays.ctx.control.state().node(node).is_some_and(|node| node.up);
    let declared_down = async { topology.wait_for(is_down).await.is_ok() };
    tokio::select! {
        biased;
        sockets = answered => sockets,
        true = declared_down => Vec::new(),
    }
}

/// Formats sockets as the JSON result of a `fetch`.
pub(super) fn listing(sockets: &[SocketEntry]) -> Value {
    let shown = sockets.iter().map(|SocketEntry { id, user, rooms, since_ms }| {
        let user = Some(user).filter(|user| !user.is_empty());
        json!({ "id": id, "user": user, "rooms": rooms, "since": since_ms })
    });
    json!({ "count": sockets.len(), "sockets": shown.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_list_is_complete_only_for_sockets_that_are_named_by_id() {
        let found = [SocketEntry { id: "id".into(), rooms: vec!["room".into()], ..SocketEntry::default() }];
        assert!(has_all_by_id(&["id".into()], &found));
        assert!(!has_all_by_id(&["id".into(), "room".into()], &found));
        assert!(!has_all_by_id(&[], &found));
    }

    #[test]
    fn sockets_are_found_by_their_rooms_their_users_and_their_ids() {
        let directory = Arc::new(SocketDirectory::default());
        let main = Namespace::main();
        let chat = Namespace::new("/chat").unwrap();
        let anna = ByteString::from("anna");
        let counters = Arc::<Counters>::default();
        let list = |id: &'static str, (namespace, user), since| {
            directory.register(&id.into(), Arc::clone(&counters), namespace, user, since)
        };
        let one = list("~1", (&main, Some(&anna)), 1);
        let _two = list("~2", (&main, None), 2);
        let _three = list("~3", (&chat, None), 3);
        assert_eq!(counters.socketio.sockets_current.get(), 3);
        one.set_rooms(&BTreeSet::from(["a".to_owned()]));
        let found = |namespace: &Namespace, rooms: &[&str], except: &[&str]| {
            let texts = |rooms: &[&str]| rooms.iter().map(|room| (*room).to_owned()).collect();
            let selector =
                SocketSelector { namespace: namespace.clone(), rooms: texts(rooms), except: texts(except) };
            let mut ids: Vec<_> =
                directory.local_sockets(&selector).into_iter().map(|entry| entry.id).collect();
            ids.sort();
            ids.join(" ")
        };
        for (rooms, except, expected) in [
            (&[][..], &[][..], "~1 ~2"),
            (&["a"], &[], "~1"),
            (&["@anna"], &[], "~1"),
            (&["@"], &[], ""),
            (&["~2", "a"], &[], "~1 ~2"),
            (&[], &["a"], "~2"),
            (&["b"], &[], ""),
        ] {
            assert_eq!(found(&main, rooms, except), expected, "{rooms:?} {except:?}");
        }
        assert_eq!(found(&chat, &[], &[]), "~3");
        drop(one);
        assert_eq!(found(&main, &[], &[]), "~2");
    }

    fn listed(directory: &Arc<SocketDirectory>, id: &str) -> Registration {
        directory.register(&id.into(), Arc::default(), &Namespace::main(), None, 0)
    }

    /// Returns the expected, applied and missing sockets in the reports that are due.
    fn due(reports: &mut (impl Stream<Item = CommandProgress> + Unpin)) -> [Vec<String>; 3] {
        let mut all = [const { Vec::new() }; 3];
        while let Some(Some(progress)) = futures::FutureExt::now_or_never(reports.next()) {
            all[0].extend(progress.expected);
            all[1].extend(progress.applied);
            all[2].extend(progress.missing);
        }
        all
    }

    fn select_all_sockets() -> SocketSelector {
        SocketSelector { namespace: Namespace::main(), rooms: Vec::new(), except: Vec::new() }
    }

    #[test]
    fn a_command_is_watched_for_more_sockets_than_fetch_lists() {
        let directory = Arc::new(SocketDirectory::default());
        let mut sockets: Vec<_> = (0..2_500).map(|number| listed(&directory, &number.to_string())).collect();
        let mut reports = pin!(directory.watch(7, select_all_sockets()));
        assert_eq!(due(&mut reports).map(|ids| ids.len()), [2_500, 0, 0]);
        sockets.pop();
        sockets.iter().for_each(|socket| socket.finished(7, true));
        assert_eq!(due(&mut reports).map(|ids| ids.len()), [0, 2_499, 1]);
    }

    #[test]
    fn a_socket_that_missed_a_deadline_is_not_awaited_until_it_catches_up() {
        let directory = Arc::new(SocketDirectory::default());
        let socket = listed(&directory, "slow");
        drop(directory.watch(1, select_all_sockets()));
        assert_eq!(due(&mut pin!(directory.watch(2, select_all_sockets())))[2], ["slow"]);
        socket.finished(1, true);
        assert!(due(&mut pin!(directory.watch(3, select_all_sockets())))[2].is_empty());
    }

    #[test]
    fn an_old_connection_does_not_unlist_the_socket_that_has_returned() {
        let directory = Arc::new(SocketDirectory::default());
        let old = listed(&directory, "same");
        let _new = listed(&directory, "same");
        drop(old);
        assert_eq!(directory.local_sockets(&select_all_sockets()).len(), 1);
    }
}
