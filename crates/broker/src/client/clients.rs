//! The registry of this node's connections by client ID, with epoch fencing for takeovers.
//!
//! A takeover request can overtake the reply to the claim that it supersedes, so the fence stores its epoch until that
//! reply arrives. If the new owner is still waiting for the superseded client's input, the connection is registered
//! anyway and closes after that input. Start at [`Clients::begin_attach`].

use std::collections::HashMap;
use std::sync::Arc;

use bytestring::ByteString;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use zwerm_wire::ReasonCode;

use crate::delivery::Mailbox;

#[derive(Debug, Default)]
struct Slot {
    /// The number of claims in flight.
    attaching: u32,
    /// Connections with a lower epoch are superseded.
    fence: u64,
    live: Option<(u64, Arc<Mailbox>)>,
    /// Boxed because it is rarely needed.
    closing: Option<Box<Closing>>,
}

/// The closed connections of a client whose release the cluster has not recorded yet.
#[derive(Debug, Default)]
struct Closing {
    epochs: Vec<u64>,
    /// Those that a newer connection on this node has replaced, and that may still be processing their input.
    replaced: Vec<(u64, Arc<Mailbox>)>,
    /// Waiters, each notified when no connection with an epoch below its own remains.
    waiting: Vec<(u64, oneshot::Sender<()>)>,
}

impl Closing {
    /// Marks the connection with this epoch as closing. Idempotent.
    fn insert(&mut self, epoch: u64) {
        if !self.epochs.contains(&epoch) {
            self.epochs.push(epoch);
        }
    }
}

impl Slot {
    /// Returns whether a connection with a lower epoch is open or closing.
    fn has_older(&self, epoch: u64) -> bool {
        let live = self.live.iter().map(|(epoch, _)| epoch);
        live.chain(self.closing.iter().flat_map(|closing| &closing.epochs)).any(|owned| *owned < epoch)
    }

    fn is_unused(&self) -> bool {
        self.attaching == 0 && self.live.is_none() && self.closing.is_none()
    }
}

/// The outcome of registering a claimed connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Registered {
    /// A newer owner already exists, so the connection was not registered.
    Superseded,
    /// The connection was registered.
    Active,
    /// The connection was registered, and this disconnected an older one on this node.
    ReplacedOlder,
    /// The connection was registered, but a newer owner waits for it. It closes once its client's input has been read.
    Closing,
}

/// All connections of this node.
#[derive(Debug, Default)]
pub(crate) struct Clients(Mutex<HashMap<ByteString, Slot, RandomState>>);

impl Clients {
    /// Registers a pending claim for a client ID. It must be followed by [`attach`](Self::attach) or
    /// [`cancel_attach`](Self::cancel_attach).
    pub(crate) fn begin_attach(&self, client_id: &ByteString) {
        self.0.lock().entry(client_id.clone()).or_default().attaching += 1;
    }

    /// Unregisters a failed claim.
    pub(crate) fn cancel_attach(&self, client_id: &ByteString) {
        self.update_slot(client_id, |slot| slot.attaching -= 1);
    }

    /// Registers the connection of a successful claim, and disconnects an older one. `is_awaited` is true if a newer
    /// owner waits for it.
    pub(crate) fn attach(
        &self,
        client_id: &ByteString,
        epoch: u64,
        is_awaited: bool,
        mailbox: &Arc<Mailbox>,
    ) -> Registered {
        let mut registered = Registered::Superseded;
        let mut older = None;
        self.update_slot(client_id, |slot| {
            slot.attaching -= 1;
            let is_last = || slot.live.as_ref().is_none_or(|(owned, _)| *owned < epoch);
            registered = match epoch >= slot.fence {
                true => Registered::Active,
                false if is_awaited && is_last() => Registered::Closing,
                false => return,
            };
            slot.fence = slot.fence.max(epoch);
            older = slot.live.replace((epoch, Arc::clone(mailbox)));
            if let Some((before, mailbox)) = &older {
                let closing = slot.closing.get_or_insert_default();
                closing.insert(*before);
                closing.replaced.push((*before, Arc::clone(mailbox)));
            }
        });
        let closed_older = older.is_some_and(|(_, older)| older.kick(ReasonCode::SessionTakenOver));
        if registered == Registered::Closing {
            mailbox.kick(ReasonCode::SessionTakenOver);
        } else if closed_older {
            registered = Registered::ReplacedOlder;
        }
        registered
    }

    /// Fences and disconnects a connection older than `epoch`. Returns true if there was one that was not already
    /// closing. Without a lease, the connection's remaining input is [discarded](Mailbox::fence).
    pub(crate) fn kick(&self, client_id: &str, epoch: u64, has_lease: bool) -> bool {
        let mut clients = self.0.lock();
        let Some(slot) = clients.get_mut(client_id) else { return false };
        slot.fence = slot.fence.max(epoch);
        let outdated = slot.live.as_ref().filter(|(owned, _)| *owned < epoch);
        let Some((_, mailbox)) = outdated else { return false };
        if !has_lease {
            mailbox.fence();
        }
        mailbox.kick(ReasonCode::SessionTakenOver)
    }

    /// [Discards](Mailbox::fence) the remaining input of the connections older than `epoch`.
    pub(crate) fn fence(&self, client_id: &str, epoch: u64) {
        let clients = self.0.lock();
        let Some(slot) = clients.get(client_id) else { return };
        let all = slot.live.iter().chain(slot.closing.iter().flat_map(|closing| &closing.replaced));
        for (_, mailbox) in all.filter(|(owned, _)| *owned < epoch) {
            mailbox.fence();
            mailbox.notifier().notify();
        }
    }

    /// Marks the connection with this epoch as closed. It must be followed by [`remove`](Self::remove).
    pub(crate) fn detach(&self, client_id: &ByteString, epoch: u64) {
        self.update_slot(client_id, |slot| {
            drop(slot.live.take_if(|(owned, _)| *owned == epoch));
            slot.closing.get_or_insert_default().insert(epoch);
        });
    }

    /// Removes a closed connection once the cluster has recorded its release.
    pub(crate) fn remove(&self, client_id: &ByteString, epoch: u64) {
        self.update_slot(client_id, |slot| {
            let Some(closing) = &mut slot.closing else { return };
            closing.epochs.retain(|owned| *owned != epoch);
            closing.replaced.retain(|(owned, _)| *owned != epoch);
            let oldest = closing.epochs.iter().chain(slot.live.iter().map(|(epoch, _)| epoch)).min();
            // Dropping a sender notifies its waiter.
            closing.waiting.retain(|(before, _)| oldest.is_some_and(|oldest| oldest < before));
            slot.closing.take_if(|closing| closing.epochs.is_empty() && closing.waiting.is_empty());
        });
    }

    /// Returns a receiver that resolves when the client has no connection older than `epoch`, or `None` if it has none
    /// now.
    pub(crate) fn wait_closed(&self, client_id: &str, epoch: u64) -> Option<oneshot::Receiver<()>> {
        let mut clients = self.0.lock();
        let slot = clients.get_mut(client_id).filter(|slot| slot.has_older(epoch))?;
        let (sender, ended) = oneshot::channel();
        slot.closing.get_or_insert_default().waiting.push((epoch, sender));
        Some(ended)
    }

    fn update_slot(&self, client_id: &ByteString, change: impl FnOnce(&mut Slot)) {
        let mut clients = self.0.lock();
        let Some(slot) = clients.get_mut(client_id) else { return };
        change(slot);
        if slot.is_unused() {
            clients.remove(client_id);
        }
    }

    /// Disconnects all clients.
    pub(crate) fn kick_all(&self, reason: ReasonCode) {
        self.for_each(|mailbox| {
            mailbox.kick(reason);
        });
    }

    /// Wakes all connections, for example when the lease is back.
    pub(crate) fn wake_all(&self) {
        self.for_each(|mailbox| mailbox.notifier().notify());
    }

    fn for_each(&self, act: impl Fn(&Mailbox)) {
        self.live().iter().for_each(|mailbox| act(mailbox));
    }

    /// Returns the mailboxes of the connected clients, sorted so that simulations are deterministic.
    pub(crate) fn live(&self) -> Vec<Arc<Mailbox>> {
        let live = |(id, slot): (&ByteString, &Slot)| {
            slot.live.as_ref().map(|(epoch, mailbox)| (*epoch, id.clone(), Arc::clone(mailbox)))
        };
        let mut live: Vec<_> = self.0.lock().iter().filter_map(live).collect();
        live.sort_unstable_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
        live.into_iter().map(|(_, _, mailbox)| mailbox).collect()
    }

    /// Returns the mailbox of a connected client.
    pub(crate) fn get(&self, client_id: &str) -> Option<Arc<Mailbox>> {
        self.get_with_epoch(client_id).map(|(_, mailbox)| mailbox)
    }

    /// Returns the epoch and the mailbox of a connected client.
    pub(super) fn get_with_epoch(&self, client_id: &str) -> Option<(u64, Arc<Mailbox>)> {
        self.0.lock().get(client_id)?.live.clone()
    }

    /// Returns the mailboxes of the connected clients that satisfy a cheap condition, in no particular order.
    pub(crate) fn matching(&self, condition: impl Fn(&Mailbox) -> bool) -> Vec<Arc<Mailbox>> {
        let clients = self.0.lock();
        let live = clients.values().filter_map(|slot| slot.live.as_ref());
        live.filter(|(_, mailbox)| condition(mailbox)).map(|(_, mailbox)| Arc::clone(mailbox)).collect()
    }

    /// Returns the number of connections.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().values().filter(|slot| slot.live.is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use zwerm_cluster::ack::Notifier;

    use super::*;
    use crate::config::QueueLimits;

    fn mailbox() -> Arc<Mailbox> {
        Arc::new(Mailbox::new(QueueLimits::default(), Notifier::new()))
    }

    #[test]
    fn newer_connection_closes_the_older_one() {
        let clients = Clients::default();
        let id = ByteString::from("c");
        let old = mailbox();
        let new = mailbox();
        for (epoch, mailbox, how) in [(1, &old, Registered::Active), (2, &new, Registered::ReplacedOlder)] {
            clients.begin_attach(&id);
            assert_eq!(clients.attach(&id, epoch, false, mailbox), how);
        }
        assert_eq!(old.kicked(), Some(ReasonCode::SessionTakenOver));
        assert_eq!(new.kicked(), None);
        let ended = clients.wait_closed("c", 2).unwrap();
        clients.detach(&id, 1);
        assert_eq!(clients.len(), 1, "detaching the older connection must not remove the newer one");
        let mut ended = Box::pin(ended);
        assert!(ended.as_mut().now_or_never().is_none(), "the release is not recorded yet");
        clients.remove(&id, 1);
        assert!(ended.now_or_never().is_some() && clients.wait_closed("c", 2).is_none());
        clients.detach(&id, 2);
        clients.remove(&id, 2);
        assert!(clients.0.lock().is_empty());
    }

    #[test]
    fn kick_that_overtakes_its_claim_still_applies() {
        let clients = Clients::default();
        let id = ByteString::from("c");
        let late = mailbox();
        clients.begin_attach(&id);
        clients.kick("c", 7, true);
        assert_eq!(clients.attach(&id, 6, false, &late), Registered::Superseded);
        assert!(clients.0.lock().is_empty());
    }

    #[test]
    fn awaited_connection_is_registered_and_then_closed() {
        let clients = Clients::default();
        let id = ByteString::from("c");
        let late = mailbox();
        clients.begin_attach(&id);
        clients.kick("c", 7, true);
        assert_eq!(clients.attach(&id, 6, true, &late), Registered::Closing);
        assert_eq!(late.kicked(), Some(ReasonCode::SessionTakenOver));
        let mut ended = clients.wait_closed("c", 7).unwrap();
        assert!(ended.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty));
        // The newer connection is already registered, so the older one is rejected.
        let newer = mailbox();
        clients.begin_attach(&id);
        assert_eq!(clients.attach(&id, 8, true, &newer), Registered::Active);
        clients.begin_attach(&id);
        assert_eq!(clients.attach(&id, 7, true, &mailbox()), Registered::Superseded);
        assert_eq!(newer.kicked(), None);
    }

    #[test]
    fn kick_does_not_affect_its_own_epoch() {
        let clients = Clients::default();
        let id = ByteString::from("c");
        let owner = mailbox();
        clients.begin_attach(&id);
        assert_eq!(clients.attach(&id, 7, false, &owner), Registered::Active);
        clients.kick("c", 7, true);
        assert_eq!(owner.kicked(), None);
    }
}
