//! A deliberately flawed overlay without failover: a node redials its contact forever, and never
//! dials another node.

use std::collections::BTreeMap;

use partisan_proto::interface::{Change, Context, Timer};
use partisan_proto::membership::joining::Joining;
use partisan_proto::membership::{JoinInfo, Manager};
use partisan_proto::types::{CloseReason, ConfigError, Instance, Ticket};
use partisan_proto::wire::ControlMessage;
use partisan_proto::{Answer, Command, CommandError, Member, NodeId, NodeOptions, Notification};

#[derive(Debug)]
pub(crate) struct Star {
    /// This node and its connected peers.
    members: BTreeMap<NodeId, Member>,
    joining: Joining,
    can_leave: bool,
}

impl Star {
    pub(crate) fn create(options: &NodeOptions) -> Result<Box<dyn Manager>, ConfigError> {
        Ok(Box::new(Self::new(options)))
    }

    /// With a second flaw: it refuses to leave.
    pub(crate) fn without_leave(options: &NodeOptions) -> Result<Box<dyn Manager>, ConfigError> {
        Ok(Box::new(Self { can_leave: false, ..Self::new(options) }))
    }

    fn new(options: &NodeOptions) -> Self {
        let me = Member { incarnation: options.me().instance.incarnation, spec: options.me().spec };
        let members = BTreeMap::from([(me.spec.id(), me)]);
        Self { members, joining: Joining::new(8, true), can_leave: true }
    }
}

impl Manager for Star {
    fn start(&mut self, _: &mut Context<'_>) {}

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let result = match command {
            Command::Join(contact) => {
                self.joining.join(cx, contact, |node| self.members.contains_key(&node))
            }
            Command::Leave if self.can_leave => {
                cx.reincarnate(cx.me.instance.incarnation);
                cx.change(Change::Reborn { reason: CloseReason::Left });
                let me = self.members.entry(cx.me.instance.node);
                me.and_modify(|me| me.incarnation = cx.me.instance.incarnation);
                Ok(())
            }
            _ => Err(CommandError::NotSupported("anything but joins and leaves")),
        };
        cx.reply(ticket, result.map(|()| Answer::Done));
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match *change {
            Change::Knock { connection, .. } => cx.change(Change::Admit { connection }),
            Change::PeerUp { instance, ref spec, contact, .. } => {
                let Instance { node, incarnation } = instance;
                self.members.insert(node, Member { incarnation, spec: spec.clone() });
                cx.notify(Notification::MemberJoined { spec: spec.clone(), incarnation });
                cx.change(Change::MembersChanged);
                cx.change(Change::Keep { instance, spec: spec.clone(), patient: true });
                cx.neighbor_up(instance);
                if let Some(contact) = contact {
                    self.joining.reached(contact, node);
                    self.joining.through(cx, node);
                }
            }
            Change::PeerDown { instance: Instance { node, .. }, reason, .. } => {
                self.members.remove(&node);
                cx.notify(Notification::MemberLeft { node });
                cx.change(Change::MembersChanged);
                if reason == CloseReason::Left {
                    cx.change(Change::Release { node, reason });
                }
                cx.neighbor_down(node);
            }
            Change::FullyConnected { node } => self.joining.fully_connected(cx, node),
            Change::ContactFailed { contact, error } => self.joining.failed(cx, contact, error),
            _ => {}
        }
    }

    fn receive(
        &mut self,
        _: &mut Context<'_>,
        _: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(message.into())
    }

    fn fire(&mut self, _: &mut Context<'_>, _: Timer) {}

    fn members(&self) -> Vec<Member> {
        let mut members: Vec<_> = self.members.values().cloned().collect();
        members.sort_by(|one, other| one.spec.name().cmp(other.spec.name()));
        members
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.members.get(&node).cloned()
    }

    fn joins(&self) -> Vec<JoinInfo> {
        self.joining.list()
    }

    fn fingerprint(&self) -> u64 {
        self.members.len() as u64
    }
}
