//! Performs the requests for the core's [`built_in`] functions.

use std::sync::Arc;

use partisan_proto::driver::built_in::{self, RemoteSpawn, Served, SpawnRequest};
use partisan_proto::interface::{Request, Servant};
use partisan_proto::types::{Failure, ReplyTo};
use partisan_proto::{CommandError, ProcessName};

use super::functions::Function;
use crate::driver::Driver;
use crate::driver::event_loop::EventLoop;
use crate::driver::processes::{Spawn, Start};
use crate::types::panics::drop_contained;

impl EventLoop {
    /// Runs a built-in function. Requests for other servers never reach this method.
    pub(crate) fn serve(&mut self, Request { reply_to, servant, payload }: Request) {
        let Servant::Function(name) = servant else { return };
        let waiting =
            |process| self.processes.state(process).map_or(0, |state| state.mailbox.len());
        let served =
            built_in::serve(&self.core, &name, &payload, &self.driver.tags.lock(), waiting);

        let started = match served {
            Ok(Served::Answer(answer)) => {
                return self.feedback.push(built_in::reply(reply_to, Ok(answer)));
            }
            Ok(Served::Spawn(request)) => self.spawn_for(reply_to, &request),
            Ok(Served::Overview) => {
                let driver = &self.driver;
                let function = overview_of(driver, &name);
                driver.functions.start(&name, (function, None), payload, (reply_to, None), driver)
            }
            // The core does not know the name, but the driver registers reserved functions too.
            Err(Failure::NoFunction) => {
                self.driver.functions.run(&name, payload, (reply_to, None), &self.driver)
            }
            Err(failure) => Err(failure),
        };

        // Work that has started sends its own reply.
        if let Err(failure) = started {
            self.feedback.push(built_in::reply(reply_to, Err(failure)));
        }
    }

    /// Spawns a process for another node. If this returns `Ok`, the reply is sent later.
    fn spawn_for(&mut self, reply_to: ReplyTo, request: &SpawnRequest) -> Result<(), Failure> {
        let code = self.driver.functions.code(&request.spawnable, &request.argument)?;
        let spawn = RemoteSpawn::new(reply_to, request);
        // The upgrade fails once all node handles are dropped, which shuts the node down.
        let Some(requests) = self.driver.requests.upgrade() else {
            drop_contained("a spawnable", code);
            self.feedback.push(spawn.on_refused(&CommandError::Stopping));
            return Ok(());
        };
        let limit = request.limit().map(|limit| (limit.messages, limit.bytes));
        let state = self.driver.new_process(self.driver.serial(), limit);
        let task = code(Arc::clone(&self.driver), requests, Arc::clone(&state));
        self.spawn_later(Spawn::new(state, request.options(), Start::For(task, spawn)));
        Ok(())
    }
}

/// The function that collects an overview. It runs in a task, because it may take a long time.
fn overview_of(driver: &Arc<Driver>, name: &ProcessName) -> Function {
    let driver = Arc::clone(driver);
    let name = name.clone();
    Arc::new(move |_| {
        let driver = Arc::clone(&driver);
        let name = name.clone();
        Box::pin(async move { driver.overview().await.write(name.as_str()) })
    })
}
