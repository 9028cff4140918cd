//! The names of processes: registered names and aliases.

use super::Processes;
use crate::interface::{Alias, AliasUntil, Context};
use crate::types::{CommandError, MonitorId, ProcessName, Serial};

impl Processes {
    /// Registers a process under a name.
    pub(crate) fn register(
        &mut self,
        cx: &Context<'_>,
        serial: Serial,
        name: ProcessName,
    ) -> Result<(), CommandError> {
        if name.is_reserved() {
            return Err(CommandError::ReservedName(name));
        }
        if let Some(holder) = self.registry.names.get(&name) {
            return Err(CommandError::NameTaken { name, holder: *holder });
        }
        let limit = cx.config.processes.max_names;
        if self.registry.names.len() >= limit {
            return Err(CommandError::TooManyNames { limit });
        }

        let process =
            self.registry.running.get_mut(&serial).ok_or(CommandError::NoSuchProcess(serial))?;
        process.names.insert(name.clone());
        self.early_mail.on_process_named(&name);
        self.registry.names.insert(name, serial);
        Ok(())
    }

    /// Removes a registered name. Monitors that were set by that name stay on the process.
    pub(crate) fn unregister(&mut self, name: &ProcessName) -> Result<(), CommandError> {
        let not_there = || CommandError::NameUnknown(name.clone());
        if name.is_reserved() {
            return Err(not_there());
        }
        let serial = self.registry.names.remove(name).ok_or_else(not_there)?;
        if let Some(process) = self.registry.running.get_mut(&serial) {
            process.names.remove(name);
        }
        Ok(())
    }

    /// Creates an alias. Returns `false` if the node has reached `max_names`.
    pub(super) fn alias(&mut self, cx: &Context<'_>, alias: MonitorId, until: AliasUntil) -> bool {
        let MonitorId { owner, number } = alias;
        let name = Alias { process: self.id(cx, owner), number }.name();
        let is_at_limit = self.registry.names.len() >= cx.config.processes.max_names;
        if is_at_limit && !self.registry.names.contains_key(&name) {
            return false;
        }
        if let Some(process) = self.registry.running.get_mut(&owner) {
            if until == AliasUntil::MonitorEnds {
                process.aliases.insert(number);
            }
            process.names.insert(name.clone());
            self.registry.names.insert(name, owner);
        }
        true
    }

    /// Removes an alias.
    pub(super) fn unalias(&mut self, cx: &Context<'_>, alias: MonitorId) {
        let MonitorId { owner, number } = alias;
        let name = Alias { process: self.id(cx, owner), number }.name();
        if let Some(process) = self.registry.running.get_mut(&owner)
            && process.names.remove(&name)
        {
            process.aliases.remove(&number);
            self.registry.names.remove(&name);
        }
    }

    /// Removes the alias that was to last as long as this monitor.
    pub(super) fn on_monitor_ended(&mut self, cx: &Context<'_>, monitor: MonitorId) {
        let owner = self.registry.running.get(&monitor.owner);
        if owner.is_some_and(|owner| owner.aliases.contains(&monitor.number)) {
            self.unalias(cx, monitor);
        }
    }
}
