//! Two endpoints whose round trip is longer than their dial timeout.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use partisan_proto::endpoint::{Io, Network};
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Destination;
use partisan_proto::{Contact, Instant, SendReliable};

use crate::support::{SECOND, ms};

const STEP: Duration = ms(10);

/// An endpoint, and one of its connections.
type Socket = (usize, ConnectionId);

/// What reaches a socket.
enum Segment {
    /// The answer to its dial.
    Accepted,
    /// No bytes mean that the other end has closed.
    Data(Vec<u8>),
}

/// Carries the I/O of two endpoints with a latency. The network only holds them.
struct Link {
    endpoints: Network,
    now: Instant,
    latency: Duration,
    peers: BTreeMap<Socket, Socket>,
    in_flight: BTreeMap<Socket, VecDeque<(Instant, Segment)>>,
}

impl Link {
    fn new(latency: Duration) -> Self {
        let mut endpoints = Network::default();
        (0..2).for_each(|_| _ = endpoints.start(|_| {}).unwrap());
        let now = endpoints.now();
        Self { endpoints, now, latency, peers: BTreeMap::new(), in_flight: BTreeMap::new() }
    }

    fn run_for(&mut self, span: Duration) {
        let until = self.now + span;
        while self.now < until {
            self.now += STEP;
            self.deliver();
            for index in 0..2 {
                while let Some(io) = self.endpoints[index].poll_io(self.now) {
                    self.perform(index, &io);
                }
            }
        }
    }

    fn deliver(&mut self) {
        for (&(index, id), segments) in &mut self.in_flight {
            let endpoint = &mut self.endpoints[index];
            while let Some((_, segment)) = segments.front().filter(|(at, _)| *at <= self.now) {
                match segment {
                    Segment::Accepted => endpoint.on_connected(self.now, id),
                    Segment::Data(data) => {
                        let Some(buffer) = endpoint.read_buffer(id) else { break };
                        buffer[..data.len()].copy_from_slice(data);
                        endpoint.on_read(self.now, id, data.len());
                    }
                }
                segments.pop_front();
            }
        }
    }

    fn perform(&mut self, index: usize, io: &Io) {
        match *io {
            Io::Connect(id, _) => {
                let accepted = (1 - index, self.endpoints[1 - index].accept(self.now, None));
                self.peers.extend([((index, id), accepted), (accepted, (index, id))]);
                self.send(accepted, 2 * self.latency, Segment::Accepted);
            }
            Io::Write(id) => {
                while let Some(data) = self.endpoints[index].write_buffer(id).map(<[u8]>::to_vec) {
                    self.endpoints[index].on_written(self.now, id, data.len());
                    self.send((index, id), self.latency, Segment::Data(data));
                }
            }
            Io::Shutdown(id) | Io::Close(id) => {
                self.send((index, id), self.latency, Segment::Data(Vec::new()));
            }
            Io::Read(_) | Io::Store(_) => {}
        }
    }

    fn send(&mut self, from: Socket, delay: Duration, segment: Segment) {
        self.in_flight.entry(self.peers[&from]).or_default().push_back((self.now + delay, segment));
    }
}

#[test]
fn an_endpoint_joins_over_a_round_trip_of_1400_ms_and_opens_its_lanes() {
    for joiner in 0..2 {
        let mut link = Link::new(ms(700));
        link.endpoints[joiner].join(link.now, Contact::at(Network::address(1 - joiner))).unwrap();
        link.run_for(15 * SECOND);

        for index in 0..2 {
            assert_eq!(link.endpoints[index].node().neighbors().len(), 1);
            let message = SendReliable::new(link.endpoints[1 - index].id(), vec![7]);
            link.endpoints[index].send_reliable(link.now, message).unwrap();
        }
        link.run_for(SECOND);
        assert!((0..2).all(|index| link.endpoints[index].recv(&Destination::Inbox).is_some()));

        link.run_for(30 * SECOND);
        assert!((0..2).all(|index| link.endpoints[index].node().counters().sessions == 1));
    }
}
