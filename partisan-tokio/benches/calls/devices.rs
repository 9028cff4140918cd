//! One server in two forms: with a typed interface, and with hand-written self-describing enums.

use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;

#[interface]
pub(crate) trait Device {
    async fn heartbeat(&mut self, battery: u8) -> u64;
}

#[derive(Debug, Default)]
pub(crate) struct Typed(u64);

#[interface]
impl Device for Typed {
    async fn heartbeat(&mut self, battery: u8) -> u64 {
        self.0 += u64::from(battery);
        self.0
    }
}

self_describing! {
    #[derive(Debug)]
    pub(crate) enum Request {
        Heartbeat { battery: u8 },
    }

    #[derive(Debug)]
    pub(crate) enum Response {
        Heartbeat(u64),
    }
}

#[derive(Debug, Default)]
pub(crate) struct ByHand(u64);

impl Protocol for ByHand {
    type Call = Request;
    type Reply = Response;
    type Cast = Never;
}

impl AsyncServer for ByHand {
    async fn handle_call(&mut self, call: Request, _: &AsyncContext) -> Response {
        let Request::Heartbeat { battery } = call;
        self.0 += u64::from(battery);
        Response::Heartbeat(self.0)
    }
}
