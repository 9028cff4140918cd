//! Dispatches the application's membership commands for the built-in managers.

use alloc::vec::Vec;

use super::joining::Joining;
use crate::interface::{Answer, Command, Contact, Context};
use crate::types::{CommandError, Duration, NodeId, NodeSpec, Ticket};

/// A manager with one method per membership command.
pub(super) trait MembershipCommands {
    /// [`Command::Join`].
    ///
    /// # Errors
    /// As [`Joining::join`](super::joining::Joining::join).
    fn join(&mut self, cx: &mut Context<'_>, contact: Contact) -> Result<(), CommandError>;

    /// Handles [`Command::SyncJoin`] if `outlives_deadline` is true, and [`Command::TryJoin`]
    /// otherwise. Replies to the ticket, now or later.
    fn sync_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        contact: (Contact, Duration),
        outlives_deadline: bool,
    );

    /// [`Command::Leave`].
    fn leave(&mut self, cx: &mut Context<'_>);

    /// [`Command::Remove`].
    fn remove(&mut self, cx: &mut Context<'_>, node: NodeId);

    /// [`Command::UpdateMembers`].
    ///
    /// # Errors
    /// The first error of the joins that the update starts.
    fn update_members(
        &mut self,
        cx: &mut Context<'_>,
        specs: Vec<NodeSpec>,
    ) -> Result<(), CommandError>;

    /// The manager's pending joins.
    fn joining(&mut self) -> &mut Joining;

    /// Like [`MembershipCommands::run_command`], for the join of a seed.
    fn run_seed_command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let seed = match &command {
            Command::Join(contact)
            | Command::SyncJoin { contact, .. }
            | Command::TryJoin { contact, .. } => self.joining().as_seed(cx, contact),
            _ => None,
        };
        self.run_command(cx, ticket, command);
        if let Some(seed) = seed {
            self.joining().mark_seed(&seed);
        }
    }

    /// Runs a command, whose ticket gets exactly one reply.
    fn run_command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let result = match command {
            Command::Join(contact) => self.join(cx, contact),
            Command::SyncJoin { contact, deadline } => {
                let outlives_deadline = true;
                return self.sync_join(cx, ticket, (contact, deadline), outlives_deadline);
            }
            Command::TryJoin { contact, deadline } => {
                let outlives_deadline = false;
                return self.sync_join(cx, ticket, (contact, deadline), outlives_deadline);
            }
            Command::Leave => {
                self.leave(cx);
                Ok(())
            }
            Command::Remove(node) => {
                self.remove(cx, node);
                Ok(())
            }
            Command::UpdateMembers(specs) => self.update_members(cx, specs),
            // The node does not pass other commands to a manager.
            _ => Err(CommandError::NotSupported("this manager does not know this command")),
        };

        cx.reply(ticket, result.map(|()| Answer::Done));
    }
}
