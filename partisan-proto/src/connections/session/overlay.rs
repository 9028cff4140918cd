//! Whether a session is part of the overlay, and what the manager and the application learn of it.
//! `engine/overlay.rs` has the protocol by which both nodes agree on that.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Session;
use crate::connections::Slot;
use crate::connections::on_demand::{self, Usage};
use crate::interface::{Change, ContactId, Context, Notification, Step};
use crate::types::{CloseReason, Incarnation, Instant, NodeSpec, Refusal};
use crate::wire::OnDemandMessage;

/// Whether a session is part of the overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverlayState {
    Inside,
    Outside,
    /// This node has requested admission, and waits for the peer's manager.
    AwaitingPeer,
    /// The peer has requested admission, and waits for this node's manager.
    AwaitingManager,
}

impl Session {
    pub(crate) const fn overlay_state(&self) -> OverlayState {
        self.overlay_state
    }

    pub(crate) fn is_in_overlay(&self) -> bool {
        self.overlay_state == OverlayState::Inside
    }

    /// Reports that the session is up. `contact` is the contact that has led to it.
    pub(crate) fn announce(
        &self,
        cx: &mut Context<'_>,
        spec: &Arc<NodeSpec>,
        contact: Option<ContactId>,
    ) {
        let Self { instance, epoch, .. } = *self;
        if self.is_in_overlay() {
            cx.notify(Notification::NodeUp { instance, spec: spec.clone(), epoch });
            cx.change(Change::PeerUp { instance, spec: spec.clone(), epoch, contact });
        } else {
            cx.routes.set_overlay(instance.node, false);
            cx.on_demand(Step::Up(self.peer(spec)));
        }
    }

    /// Asks the peer's manager for admission, unless a request or a close is in progress.
    pub(crate) fn request_admission(&mut self, cx: &mut Context<'_>, known: Option<Incarnation>) {
        if self.overlay_state == OverlayState::Outside && !self.is_closing() {
            self.overlay_state = OverlayState::AwaitingPeer;
            cx.timers.cancel(Slot::membership(self.node()).timer());
            on_demand::send(cx, self.node(), OnDemandMessage::Knock { known });
        }
    }

    /// Passes the peer's admission request to the local manager.
    pub(crate) fn on_admission_request(
        &mut self,
        cx: &mut Context<'_>,
        spec: &Arc<NodeSpec>,
        known: Option<Incarnation>,
    ) {
        let instance = self.instance;
        let node = instance.node;

        match self.overlay_state {
            // Both nodes requested admission at once, and the smaller identifier wins.
            OverlayState::AwaitingPeer if cx.me.instance.node < node => {
                on_demand::send(cx, node, OnDemandMessage::Refused(Refusal::SimultaneousDial));
            }
            OverlayState::Outside | OverlayState::AwaitingPeer if !self.is_closing() => {
                let Some(connection) = cx.routes.control_connection(node) else { return };
                self.overlay_state = OverlayState::AwaitingManager;
                cx.change(Change::Knock { connection, instance, spec: spec.clone(), known });
            }
            _ => {}
        }
    }

    /// Ends an admission request of either node that has failed.
    pub(crate) const fn stay_outside(&mut self) {
        self.overlay_state = OverlayState::Outside;
    }

    /// Reports the session and its open channels as if they had just connected.
    pub(crate) fn enter_overlay(
        &mut self,
        cx: &mut Context<'_>,
        spec: &Arc<NodeSpec>,
        contact: Option<ContactId>,
    ) {
        let node = self.node();
        self.overlay_state = OverlayState::Inside;
        self.began = cx.now;
        cx.routes.set_overlay(node, true);

        self.announce(cx, spec, contact);
        for channel in self.open_channels() {
            cx.notify(Notification::ChannelUp { node, channel });
        }
        if self.is_complete() {
            cx.notify(Notification::FullyConnected { node });
            cx.change(Change::FullyConnected { node });
        }
    }

    /// Reports a disconnect to both managers, and continues as a session on demand.
    pub(crate) fn leave_overlay(&mut self, cx: &mut Context<'_>, spec: &Arc<NodeSpec>) {
        let Self { instance, epoch, .. } = *self;
        let node = instance.node;
        on_demand::send(cx, node, OnDemandMessage::Released);
        for channel in self.open_channels() {
            cx.notify(Notification::ChannelDown { node, channel });
        }
        cx.notify(Notification::NodeDown { instance, epoch, reason: CloseReason::NotWanted });

        self.overlay_state = OverlayState::Outside;
        self.track_usage(cx.now).on_released(cx.now);
        cx.routes.set_overlay(node, false);
        cx.on_demand(Step::Released(self.peer(spec)));
        cx.on_demand(Step::Poll(node));
    }

    /// Whether the session counts toward `max_sessions`.
    pub(crate) fn is_bounded(&self) -> bool {
        !self.is_in_overlay() && !self.is_for_leases
    }

    pub(crate) const fn exempt_for_leases(&mut self) {
        self.is_for_leases = true;
    }

    pub(crate) fn usage(&self) -> Option<&Usage> {
        self.usage.as_deref()
    }

    pub(crate) fn usage_mut(&mut self) -> Option<&mut Usage> {
        self.usage.as_deref_mut()
    }

    /// Returns the usage, and starts to track it if necessary.
    pub(crate) fn track_usage(&mut self, now: Instant) -> &mut Usage {
        self.usage.get_or_insert_with(|| Box::new(Usage::new(now)))
    }

    /// Whether this node has paused its senders in order to close the session.
    pub(crate) fn is_closing(&self) -> bool {
        self.usage().is_some_and(Usage::is_closing)
    }
}
