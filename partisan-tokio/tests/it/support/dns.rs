//! A small DNS server on the loopback interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{RData, Record};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

/// The lifetime of every record except glue, in seconds.
const LIFETIME: u32 = 1;

#[derive(Default)]
struct Zone {
    /// The records of each name. Names end with a dot.
    records: BTreeMap<String, Vec<RData>>,
    /// The additional section of every answer.
    glue: Vec<Record>,
}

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

    /// Also answers over TCP, at this address.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "its test needs namespaces"))]
    pub async fn listen_on_tcp(&self, address: &str) {
        let listener = TcpListener::bind(address).await.unwrap();
        let zone = Arc::clone(&self.zone);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_stream(stream, Arc::clone(&zone)));
            }
        });
    }

    /// Adds an address to the additional section of every answer.
    pub fn glue(&self, name: &str, address: IpAddr, ttl: u32) {
        let record = Record::from_rdata(name.parse().unwrap(), ttl, address.into());
        self.zone.lock().unwrap().glue.push(record);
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
        self.zone.lock().unwrap().records.insert(name.into(), records);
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

async fn serve_stream(mut stream: TcpStream, zone: Arc<Mutex<Zone>>) -> std::io::Result<()> {
    loop {
        let mut buffer = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut buffer).await?;
        let question = Message::from_vec(&buffer).unwrap();
        let answer = answer(&question, &zone.lock().unwrap()).to_vec().unwrap();
        let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
        stream.write_all(&[&length[..], &answer].concat()).await?;
    }
}

/// Answers the first query from `zone`, with `NXDomain` if the name is unknown.
fn answer(question: &Message, zone: &Zone) -> Message {
    let mut answer = Message::response(question.metadata.id, OpCode::Query);
    let Some(query) = question.queries.first() else { return answer };
    answer.add_query(query.clone());

    match zone.records.get(&query.name().to_ascii()) {
        Some(records) => {
            let wanted = records.iter().filter(|data| data.record_type() == query.query_type());
            let record =
                |data: &RData| Record::from_rdata(query.name().clone(), LIFETIME, data.clone());
            answer.add_answers(wanted.map(record));
            answer.add_additionals(zone.glue.clone());
        }
        None => answer.metadata.response_code = ResponseCode::NXDomain,
    }
    answer
}
