//! The application: a referee with a tick of 60 Hz. It gives a point for each move.

use std::time::Duration;

use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Never, Next, Protocol, ServerProcess,
};
use partisan_proto::processes::client::{Group, ServiceError, Topic};
use partisan_proto::processes::groups::MemberChange;
use partisan_proto::processes::keyed::KeyedOptions;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::processes::topics::{TopicEvent, WhenFull};

use super::sockets::{Result, Sockets};

const TICK: Duration = Duration::from_nanos(1_000_000_000 / 60);

/// The score of one player. A call adds to it, and returns the sum.
#[derive(Debug)]
pub(crate) struct Score(u64);

impl Protocol for Score {
    type Call = u64;
    type Reply = u64;
    type Cast = Never;
}

impl GenServer for Score {
    type Continue = ();

    fn handle_call(
        &mut self,
        n: u64,
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.0 += n;
        CallResult::reply(self.0)
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

/// Runs the game until the last player has left. Returns the number of ticks.
pub(crate) fn play(sockets: &mut Sockets, voters: LeaseOptions) -> Result<u32> {
    let began = sockets.now();
    let node = &mut sockets.endpoint;
    let leases = node.leases(began, voters)?;
    let kind = KeyedOptions::new("scores")?;
    let scores = node.start_keyed(began, kind, |_| ServerProcess::new(Score(0)))?;
    let players = Group::new("players")?;
    let rounds = Topic::<u64>::new("rounds")?;

    let mut changes = node.listen(began, players.changes())?;
    let mut moves = node.listen(began, Topic::<String>::new("moves")?.events(WhenFull::Wait))?;
    let mut bid = node.request(began, leases.hold("referee", moves.id()));

    let mut lease = None;
    let mut fence = None;
    let mut round = None;
    let mut points = Vec::new();
    let mut present = 0;
    let mut ticks = 0;
    loop {
        ticks += 1;
        sockets.run_until(began + TICK * ticks)?;
        let now = sockets.now();
        let node = &mut sockets.endpoint;

        // Only the holder of the lease acts as the referee.
        match node.take_outcome(&bid) {
            Some(Ok(won)) => fence = Some(node.request(now, lease.insert(won).fence())),
            // The voters have just started, or another referee runs.
            Some(Err(_)) => bid = node.request(now, leases.hold("referee", moves.id())),
            None => {}
        }
        let Some(lease) = &lease else { continue };
        match node.check_lease(now, lease) {
            Err(ServiceError::Suspended) => continue,
            checked => _ = checked?,
        }

        // The fencing token serves as the number of the round.
        match fence.as_ref().and_then(|fence| node.take_outcome(fence)) {
            Some(Ok(number)) => round = Some(number),
            Some(Err(_)) => fence = Some(node.request(now, lease.fence())),
            None => {}
        }
        if let Some(round) = round.filter(|_| ticks % 30 == 0) {
            node.request(now, rounds.publish(&round));
        }

        while let Some(change) = node.take_event(&mut changes) {
            match change? {
                MemberChange::Joined(..) => present += 1,
                MemberChange::Left(_) if present == 1 => return Ok(ticks),
                MemberChange::Left(_) => present -= 1,
                MemberChange::Changed(..) => {}
            }
        }

        // Each move earns a point. The players get the new score when its server replies.
        while let Some(event) = node.take_event(&mut moves) {
            if let TopicEvent::Message(player) = event? {
                points.push((node.request(now, scores.call(&player, &1)), player));
            }
        }
        points.retain(|(point, player)| {
            let Some(score) = node.take_outcome(point) else { return true };
            node.send_to_group(now, &players, &(player, score.ok()));
            false
        });
    }
}
