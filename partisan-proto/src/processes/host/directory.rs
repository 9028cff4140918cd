//! Resolves destinations to mailboxes.
//!
//! The node decides which process has which name. A driver must deliver messages without going
//! through the node, so it keeps this copy. The copy also has the names of the application's own
//! mailboxes, which the node does not know, because both kinds share one namespace.
//!
//! An alias is a name that the node generates. So it works wherever names do: on every driver, and
//! from nodes that do not support aliases.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::Role;
use super::is_service;
use crate::interface::{Alias, Command, Event, Signal};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{CommandError, Incarnation, ProcessName, Serial};
use crate::wire::{Destination, ProcessAt};

/// The processes and named mailboxes of one incarnation of a node. `M` is the driver's handle of a
/// mailbox.
///
/// The driver claims a name here before it registers it with the node ([`Directory::add`],
/// [`Directory::claim`]). After each event and signal that may have changed a name
/// ([`Directory::changed_by`], [`Directory::ended_by`]), it copies the node's decision with
/// [`Directory::update`].
#[derive(Debug)]
#[doc(hidden)]
pub struct Directory<M> {
    birth: Incarnation,
    /// Each delivery looks up its receiver here. The node chooses the keys, so a fixed hash is
    /// safe.
    processes: HashMap<Serial, Listed<M>, FixedState>,
    /// The keys of `processes`, to iterate in a deterministic order.
    serials: OrderedSet<Serial>,
    /// Each name with its process, or with `None` for an application mailbox.
    names: OrderedMap<Box<str>, (Option<Serial>, M)>,
    names_by_process: OrderedSet<(Serial, Box<str>)>,
}

#[derive(Debug)]
struct Listed<M> {
    mailbox: M,
    supervisor: Option<Serial>,
    is_of_library: bool,
}

/// Why a name cannot be registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameRefused {
    /// The name begins with [`ProcessName::RESERVED`], or is that of one of the library's servers.
    #[error("the name is reserved for the library; choose one that does not begin with `partisan`")]
    Reserved,
    /// This process has the name.
    #[error("process {} has this name; choose another one", .0.0)]
    OfProcess(Serial),
    /// A mailbox, a function or a program of the application has the name.
    #[error("the name is in use; choose another one")]
    InUse,
}

impl NameRefused {
    /// The error that a process gets for this name.
    #[must_use]
    pub const fn error(self, name: ProcessName) -> CommandError {
        match self {
            Self::Reserved => CommandError::ReservedName(name),
            Self::OfProcess(holder) => CommandError::NameTaken { name, holder },
            Self::InUse => CommandError::NameTaken { name, holder: Serial::NODE },
        }
    }
}

impl<M: Clone> Directory<M> {
    /// An empty directory for a node that has started in this incarnation.
    #[must_use]
    pub const fn new(birth: Incarnation) -> Self {
        Self {
            birth,
            processes: HashMap::with_hasher(FixedState::with_seed(0)),
            serials: OrderedSet::new(),
            names: OrderedMap::new(),
            names_by_process: OrderedSet::new(),
        }
    }

    /// Adds a process, with its first name and the supervisor that stops it at shutdown. Only a process
    /// that [is of the library](crate::processes::Actor::is_of_library) can have one of the library's names.
    ///
    /// # Errors
    /// If the name is not free. The process is not added then.
    pub fn add(
        &mut self,
        process: Serial,
        mailbox: M,
        name: Option<&ProcessName>,
        supervisor: Option<Serial>,
        is_of_library: bool,
    ) -> Result<(), NameRefused> {
        name.map_or(Ok(()), |name| self.check(name.as_str(), is_of_library))?;
        self.processes.insert(process, Listed { mailbox, supervisor, is_of_library });
        self.serials.insert(process);
        name.inspect(|name| self.update(name, Some(process)));
        Ok(())
    }

    /// Whether a process was added as one of the library.
    #[must_use]
    pub fn is_of_library(&self, process: Serial) -> bool {
        self.processes.get(&process).is_some_and(|listed| listed.is_of_library)
    }

    /// Removes a process with its names and aliases, and returns its mailbox.
    pub fn remove(&mut self, process: Serial) -> Option<M> {
        let names: Vec<Box<str>> = self.names_of(process).map(Box::from).collect();
        for name in names {
            self.names.remove(&name);
            self.names_by_process.remove(&(process, name));
        }
        self.serials.remove(&process);
        // Release the memory that a burst of processes has left allocated.
        if self.processes.capacity() > 8 * self.processes.len().max(128) {
            self.processes.shrink_to(2 * self.processes.len());
        }
        self.processes.remove(&process).map(|listed| listed.mailbox)
    }

    /// Reserves a name for a process, before the driver registers it with the node.
    ///
    /// # Errors
    /// If the name is not free.
    pub fn claim(&mut self, name: &ProcessName, process: Serial) -> Result<(), NameRefused> {
        self.check(name.as_str(), self.is_of_library(process))?;
        self.update(name, Some(process));
        Ok(())
    }

    /// Records which process has a name or an alias according to
    /// [`Node::whereis`](crate::Node::whereis). The name of an application mailbox is never
    /// overwritten.
    pub fn update(&mut self, name: &ProcessName, holder: Option<Serial>) {
        let name = name.as_str();
        match self.names.get(name) {
            // A name without a process belongs to an application mailbox.
            Some((None, _)) => return,
            Some((Some(former), _)) => {
                self.names_by_process.remove(&(*former, name.into()));
                self.names.remove(name);
            }
            None => {}
        }
        if let Some((process, listed)) = holder.and_then(|one| self.processes.get_key_value(&one)) {
            self.names.insert(name.into(), (holder, listed.mailbox.clone()));
            self.names_by_process.insert((*process, name.into()));
        }
    }

    /// The name or alias whose owner may change when the node handles this event.
    #[must_use]
    #[inline]
    pub fn changed_by(&self, event: &Event) -> Option<ProcessName> {
        match event {
            Event::Command { command: Command::Register { name, .. }, .. }
            | Event::Command { command: Command::Unregister(name), .. } => Some(name.clone()),
            Event::Process { process, act } => {
                let number = act.aliased()?;
                let may_change = act.begins_alias() || self.has_aliases(*process);
                may_change.then(|| Alias::name_of(self.birth, *process, number))
            }
            _ => None,
        }
    }

    /// The alias that may have been removed together with the monitor of this signal.
    #[must_use]
    pub fn ended_by(&self, process: Serial, signal: &Signal) -> Option<ProcessName> {
        let Signal::Down { number, .. } = signal else { return None };
        self.has_aliases(process).then(|| Alias::name_of(self.birth, process, *number))
    }

    /// Adds an application mailbox.
    ///
    /// # Errors
    /// If the name is not free.
    pub fn open(&mut self, name: &str, mailbox: M) -> Result<(), NameRefused> {
        let is_of_library = false;
        self.check(name, is_of_library)?;
        self.names.insert(name.into(), (None, mailbox));
        Ok(())
    }

    /// Removes an application mailbox, and returns it.
    pub fn close(&mut self, name: &str) -> Option<M> {
        self.names.get(name).filter(|(process, _)| process.is_none())?;
        self.names.remove(name).map(|(_, mailbox)| mailbox)
    }

    /// The mailbox of a name or a process. `None` for the inbox, and for a process of another
    /// incarnation, because this incarnation may have reused its number.
    #[inline]
    #[must_use]
    pub fn find(&self, destination: &Destination) -> Option<&M> {
        match destination {
            Destination::Inbox => None,
            Destination::Process(at) => self.process(*at),
            Destination::Name(_) => self.named(destination.as_name()?),
        }
    }

    /// The mailbox of a process of this incarnation.
    #[inline]
    #[must_use]
    pub fn process(&self, ProcessAt { birth, serial }: ProcessAt) -> Option<&M> {
        let listed = self.processes.get(&serial).filter(|_| birth == self.birth)?;
        Some(&listed.mailbox)
    }

    /// Whether a process is in the directory.
    #[must_use]
    pub fn contains(&self, process: Serial) -> bool {
        self.processes.contains_key(&process)
    }

    /// The mailbox that has a name: that of a process or of the application.
    #[inline]
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&M> {
        self.names.get(name).map(|(_, mailbox)| mailbox)
    }

    /// The process that has a name or an alias.
    #[must_use]
    pub fn whereis(&self, name: &str) -> Option<Serial> {
        self.names.get(name)?.0
    }

    /// All processes, by number.
    pub fn processes(&self) -> impl Iterator<Item = (Serial, &M)> {
        self.serials.iter().map(|process| (*process, &self.processes[process].mailbox))
    }

    /// The processes with a number greater than `last`, for iterating in batches.
    pub fn processes_after(&self, last: Serial) -> impl Iterator<Item = (Serial, &M)> {
        let later = self.serials.range((Bound::Excluded(last), Bound::Unbounded));
        later.map(|process| (*process, &self.processes[process].mailbox))
    }

    /// The names that sort after `last`, for iterating in batches. The name of an application
    /// mailbox comes with that mailbox.
    pub fn names_after(&self, last: &str) -> impl Iterator<Item = (&str, Option<&M>)> {
        let later = self.names.range::<str>((Bound::Excluded(last), Bound::Unbounded));
        later.map(|(name, (process, mailbox))| (&**name, process.is_none().then_some(mailbox)))
    }

    /// The first name of a process. An alias does not count.
    #[must_use]
    pub fn name_of(&self, process: Serial) -> Option<&str> {
        self.names_of(process).find(|name| !is_reserved(name))
    }

    /// The names of all processes, sorted, without aliases.
    pub fn registered(&self) -> impl Iterator<Item = (&str, Serial)> {
        let names = self.names.iter().filter(|(name, _)| !is_reserved(name));
        names.filter_map(|(name, (process, _))| Some((&**name, (*process)?)))
    }

    /// The application mailboxes, by name.
    pub fn mailboxes(&self) -> impl Iterator<Item = &M> {
        self.names.values().filter(|(process, _)| process.is_none()).map(|(_, mailbox)| mailbox)
    }

    /// All processes, each with the role that determines when a graceful shutdown stops it.
    #[must_use]
    pub fn roles(&self) -> Vec<(Serial, Role)> {
        self.processes().map(|(process, _)| (process, self.role(process))).collect()
    }

    fn role(&self, process: Serial) -> Role {
        match self.processes.get(&process).and_then(|listed| listed.supervisor) {
            _ if self.names_of(process).any(is_service) => Role::Service,
            Some(supervisor) if self.processes.contains_key(&supervisor) => {
                Role::ChildOf(supervisor)
            }
            _ => Role::Unsupervised,
        }
    }

    fn check(&self, name: &str, is_of_library: bool) -> Result<(), NameRefused> {
        match self.names.get(name) {
            _ if is_reserved(name) || (is_service(name) && !is_of_library) => {
                Err(NameRefused::Reserved)
            }
            Some((Some(holder), _)) => Err(NameRefused::OfProcess(*holder)),
            Some((None, _)) => Err(NameRefused::InUse),
            None => Ok(()),
        }
    }

    fn names_of(&self, process: Serial) -> impl Iterator<Item = &str> {
        let from_first = self.names_by_process.range((process, Box::default())..);
        from_first.take_while(move |(owner, _)| *owner == process).map(|(_, name)| &**name)
    }

    fn has_aliases(&self, process: Serial) -> bool {
        self.names_of(process).any(is_reserved)
    }
}

fn is_reserved(name: &str) -> bool {
    name.starts_with(ProcessName::RESERVED)
}
