//! The name server that each host finds on its own loopback interface, after RFC 1035. It answers over UDP,
//! at once and whatever the faults, and forwards nothing.

use std::net::{Ipv4Addr, SocketAddrV4};

/// Names with their addresses. The first name of an address is its canonical one.
#[derive(Clone)]
pub(super) struct Zone(pub(super) Vec<(String, Ipv4Addr)>);

struct Question<'a> {
    name: String,
    kind: u16,
    class: u16,
    bytes: &'a [u8],
}

impl Zone {
    /// The response to a message, unless the message is not a query.
    pub(super) fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        let (header, body) = query.split_first_chunk::<12>()?;
        if header[2] & RESPONSE != 0 {
            return None;
        }
        let question = Question::parse(body).filter(|_| header[4..6] == [0, 1]);
        let (code, record) = match &question {
            _ if header[2] & OPCODE != 0 => (NOT_IMPLEMENTED, None),
            None => (FORMAT_ERROR, None),
            Some(question) => match self.find(&question.name) {
                Some(record) => (NO_ERROR, question.asks_for(record.0).then_some(record)),
                None => (NAME_ERROR, None),
            },
        };
        let flags = RESPONSE | AUTHORITATIVE | header[2] & (OPCODE | RECURSION_DESIRED);
        let mut response = vec![header[0], header[1], flags, RECURSION_AVAILABLE | code];
        response.extend([0, u8::from(question.is_some()), 0, u8::from(record.is_some()), 0, 0, 0, 0]);
        response.extend(question.iter().flat_map(|question| question.bytes));
        if let Some((kind, data)) = record {
            response.extend([NAME_OF_QUESTION, kind, INTERNET].into_iter().flat_map(u16::to_be_bytes));
            response.extend(TTL_SECONDS.to_be_bytes());
            response.extend(u16::try_from(data.len()).expect("a host name is short").to_be_bytes());
            response.extend(data);
        }
        Some(response)
    }

    /// The type and the data of a name's only record.
    fn find(&self, name: &str) -> Option<(u16, Vec<u8>)> {
        let Some(reversed) = name.strip_suffix(".in-addr.arpa") else {
            let (_, address) = self.0.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
            return Some((ADDRESS, address.octets().into()));
        };
        let bits = reversed.parse::<Ipv4Addr>().ok()?.to_bits().swap_bytes();
        let (name, _) = self.0.iter().find(|(_, address)| address.to_bits() == bits)?;
        let mut data = Vec::new();
        for label in name.split('.').chain([""]) {
            data.push(u8::try_from(label.len()).expect("a host name is short"));
            data.extend(label.bytes());
        }
        Some((POINTER, data))
    }
}

impl<'a> Question<'a> {
    fn parse(body: &'a [u8]) -> Option<Self> {
        let (mut labels, mut end) = (Vec::new(), 0);
        while let length @ 1.. = usize::from(*body.get(end)?) {
            if length > LABEL_BYTES_MAX || end > NAME_BYTES_MAX {
                return None;
            }
            labels.push(String::from_utf8_lossy(body.get(end + 1..=end + length)?).to_ascii_lowercase());
            end += 1 + length;
        }
        let bytes = body.get(..end + 5)?;
        let [kind, class] = [end + 1, end + 3].map(|at| u16::from_be_bytes([bytes[at], bytes[at + 1]]));
        Some(Self { name: labels.join("."), kind, class, bytes })
    }

    fn asks_for(&self, kind: u16) -> bool {
        [kind, ANY].contains(&self.kind) && [INTERNET, ANY].contains(&self.class)
    }
}

/// The address of Docker's name server, which configurations written for containers may contain.
pub const NAME_SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53);
const RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const RECURSION_DESIRED: u8 = 0x01;
const RECURSION_AVAILABLE: u8 = 0x80;
const NO_ERROR: u8 = 0;
const FORMAT_ERROR: u8 = 1;
const NAME_ERROR: u8 = 3;
const NOT_IMPLEMENTED: u8 = 4;
const ADDRESS: u16 = 1;
const POINTER: u16 = 12;
const ANY: u16 = 255;
const INTERNET: u16 = 1;
/// A compressed name that points behind the header.
const NAME_OF_QUESTION: u16 = 0xc00c;
const TTL_SECONDS: u32 = 600;
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 255;
