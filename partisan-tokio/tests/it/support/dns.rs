//! A small DNS server on the loopback interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{RData, Record};
use tokio::net::UdpSocket;

/// The lifetime of every record, in seconds.
const LIFETIME: u32 = 1;

/// The records of each name. Names end with a dot.
type Zone = BTreeMap<String, Vec<RData>>;

pub struct DnsServer {
    pub address: SocketAddr,
    zone: Arc<Mutex<Zone>>,
}

impl DnsServer {
    pub async fn start() -> Self {
        Self::start_at("127.0.0.1:0").await
    }

    pub async fn start_at(address: &str) -> Self {
        let socket = UdpSocket::bind(address).await.unwrap();
        let address = socket.local_addr().unwrap();
        let zone: Arc<Mutex<Zone>> = Arc::default();
        tokio::spawn(serve(socket, Arc::clone(&zone)));
        Self { address, zone }
    }

    /// Sets the addresses of a host.
    pub fn host(&self, name: &str, addresses: impl IntoIterator<Item = IpAddr>) {
        self.set(name, addresses.into_iter().map(RData::from).collect());
    }

    /// Sets the hosts and ports of a service.
    pub fn service(&self, name: &str, targets: &[(&str, u16)]) {
        let record =
            |(host, port): &(&str, u16)| RData::SRV(SRV::new(0, 0, *port, host.parse().unwrap()));
        self.set(name, targets.iter().map(record).collect());
    }

    fn set(&self, name: &str, records: Vec<RData>) {
        self.zone.lock().unwrap().insert(name.into(), records);
    }
}

async fn serve(socket: UdpSocket, zone: Arc<Mutex<Zone>>) {
    let mut buffer = [0; 4096];
    while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
        let Ok(question) = Message::from_vec(&buffer[..length]) else { continue };
        let answer = answer(&question, &zone.lock().unwrap());
        let _ = socket.send_to(&answer.to_vec().unwrap(), from).await;
    }
}

/// Answers the first query from `zone`, with `NXDomain` if the name is unknown.
fn answer(question: &Message, zone: &Zone) -> Message {
    let mut answer = Message::response(question.metadata.id, OpCode::Query);
    let Some(query) = question.queries.first() else { return answer };
    answer.add_query(query.clone());

    match zone.get(&query.name().to_ascii()) {
        Some(records) => {
            let wanted = records.iter().filter(|data| data.record_type() == query.query_type());
            let record =
                |data: &RData| Record::from_rdata(query.name().clone(), LIFETIME, data.clone());
            answer.add_answers(wanted.map(record));
        }
        None => answer.metadata.response_code = ResponseCode::NXDomain,
    }
    answer
}
