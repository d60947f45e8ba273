//! A name server with IPv4 addresses only (RFC 1035, section 4).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use tokio::sync::watch;

/// The length of a message's header.
const HEADER: usize = 12;

/// The interval at which an idle server checks whether it is still needed.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

type Records = BTreeMap<String, Ipv4Addr>;

/// A running server. Its thread ends after this value is dropped.
#[derive(Debug)]
pub(super) struct NameServer(watch::Sender<Records>);

impl NameServer {
    pub(super) fn start(ip: Ipv4Addr) -> io::Result<NameServer> {
        let socket = UdpSocket::bind((ip, 53))?;
        socket.set_read_timeout(Some(IDLE_INTERVAL))?;
        let (sender, records) = watch::channel(Records::new());
        #[expect(clippy::disallowed_methods, reason = "it serves callers that block")]
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while records.has_changed().is_ok() {
                if let Ok((length, client)) = socket.recv_from(&mut query)
                    && let Some(response) = respond(&query[..length], &records.borrow())
                {
                    // The client repeats a query that gets no response.
                    let _ = socket.send_to(&response, client);
                }
            }
        });
        Ok(NameServer(sender))
    }

    pub(super) fn get(&self, name: &str) -> Option<Ipv4Addr> {
        self.0.borrow().get(name).copied()
    }

    pub(super) fn set(&self, name: String, ip: Ipv4Addr) {
        self.0.send_modify(|records| {
            records.insert(name, ip);
        });
    }
}

/// Returns the response to a query, or `None` if that is cut short.
fn respond(query: &[u8], records: &Records) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
        at += 1 + length;
    }
    let question = query.get(HEADER..at + 5)?;
    let known = records.get(&labels.join("."));
    let type_a_class_in = [0, 1, 0, 1];
    let answer = known.filter(|_| question.ends_with(&type_a_class_in));
    // An authoritative response, with the code for an unknown name if that applies.
    let flags = [0x85, if known.is_some() { 0x80 } else { 0x83 }];
    let counts = [0, 1, 0, u8::from(answer.is_some()), 0, 0, 0, 0];
    let mut response = [&query[..2], &flags, &counts, question].concat();
    if let Some(ip) = answer {
        let (time_to_live, length) = ([0; 4], [0, 4]);
        response.extend([question, &time_to_live, &length, &ip.octets()].concat());
    }
    Some(response)
}
