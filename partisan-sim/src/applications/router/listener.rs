//! A subscriber that buffers its events until a call fetches them.

use std::collections::VecDeque;

use partisan_proto::ProcessName;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol, ServerRef,
};
use partisan_proto::types::read_whole;
use serde::{Deserialize, Serialize};

use super::server::{Event, Router, RouterCall, Topic};
use super::server_name;
use crate::showcase::applications::process_name;

/// The maximum number of events that a listener stores. Beyond that the oldest are dropped and
/// counted.
pub const MAX_HEARD: usize = 4_096;

/// The events that a listener has received since the last call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// The events, in the order of their arrival.
    pub events: VecDeque<Event>,
    /// The number of earlier events that were dropped because there were too many.
    pub dropped: u64,
}

/// A subscriber that stores its events. Any call returns and removes them.
#[derive(Debug)]
pub struct Listener {
    topics: Vec<Topic>,
    heard: Heard,
}

impl Listener {
    /// Creates a listener that subscribes to these topics when it starts.
    #[must_use]
    pub fn new(topics: Vec<Topic>) -> Self {
        Self { topics, heard: Heard::default() }
    }

    /// The name of the listener with this number on a node.
    #[must_use]
    pub fn name(number: usize) -> ProcessName {
        process_name(&format!("listener-{number}"))
    }
}

impl Protocol for Listener {
    type Call = ();
    type Reply = Heard;
    type Cast = ();
}

impl GenServer for Listener {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        let router = ServerRef::<Router>::named(cx.me().node, server_name());
        for topic in std::mem::take(&mut self.topics) {
            // The reply is ignored. If the router refuses because it has too many subscriptions,
            // the listener gets no events of this topic.
            _ = router.call(cx, &RouterCall::Subscribe(topic, cx.me()), None);
        }
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        (): (),
        _from: Caller<Heard>,
        _cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(std::mem::take(&mut self.heard))
    }

    fn handle_cast(&mut self, (): (), _cx: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, _cx: &mut ActorContext<'_>) -> Next<Self> {
        if let Info::Message { payload, .. } = info
            && let Ok(event) = read_whole(&payload)
        {
            self.heard.events.push_back(event);
            if self.heard.events.len() > MAX_HEARD {
                self.heard.events.pop_front();
                self.heard.dropped += 1;
            }
        }
        Next::Wait
    }
}
