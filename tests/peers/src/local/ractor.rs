//! The same server with ractor.

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};

pub(crate) struct Sum;

pub(crate) enum Add {
    Call(RpcReplyPort<u64>),
    Cast,
}

impl Actor for Sum {
    type Msg = Add;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: Server, (): ()) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: Server,
        message: Add,
        sum: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        *sum += 1;
        if let Add::Call(reply) = message {
            reply.send(*sum)?;
        }
        Ok(())
    }
}

pub(crate) type Server = ActorRef<Add>;

pub(crate) async fn start() -> Server {
    Actor::spawn(None, Sum, ()).await.expect("it starts").0
}

pub(crate) async fn call(server: &Server) -> u64 {
    ractor::call!(server, Add::Call).expect("an answer")
}

pub(crate) fn cast(server: &Server) {
    server.cast(Add::Cast).expect("the actor runs");
}
