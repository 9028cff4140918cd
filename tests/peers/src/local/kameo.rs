//! The same server with kameo.

use kameo::Actor;
use kameo::actor::{ActorRef, Spawn};
use kameo::message::{Context, Message};

#[derive(Actor)]
pub(crate) struct Sum(u64);

pub(crate) struct Add;

impl Message<Add> for Sum {
    type Reply = u64;

    async fn handle(&mut self, _: Add, _: &mut Context<Self, u64>) -> u64 {
        self.0 += 1;
        self.0
    }
}

pub(crate) type Server = ActorRef<Sum>;

pub(crate) fn start() -> Server {
    Sum::spawn(Sum(0))
}

pub(crate) async fn call(server: &Server) -> u64 {
    server.ask(Add).await.expect("an answer")
}

pub(crate) async fn cast(server: &Server) {
    server.tell(Add).await.expect("the actor runs");
}
