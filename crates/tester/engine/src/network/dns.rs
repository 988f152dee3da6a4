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
    /// The response to a message, unless the message is not a query. `turn` decides which of a name's
    /// addresses comes first.
    pub(super) fn respond(&self, query: &[u8], turn: u64) -> Option<Vec<u8>> {
        let (header, body) = query.split_first_chunk::<12>()?;
        if header[2] & RESPONSE != 0 {
            return None;
        }
        let question = Question::parse(body).filter(|_| header[4..6] == [0, 1]);
        let mut records = question.as_ref().map_or_default(|it| self.find(&it.name));
        let code = match &question {
            _ if header[2] & OPCODE != 0 => NOT_IMPLEMENTED,
            None => FORMAT_ERROR,
            Some(_) if records.is_empty() => NAME_ERROR,
            Some(_) => NO_ERROR,
        };
        records
            .retain(|&(kind, _)| code == NO_ERROR && question.as_ref().is_some_and(|it| it.asks_for(kind)));
        records.sort_by_key(|record| crate::hash(&(turn, record)));
        records.dedup();
        records.truncate(RECORDS_MAX);
        let count = u8::try_from(records.len()).expect("the list was truncated");
        let flags = RESPONSE | AUTHORITATIVE | header[2] & (OPCODE | RECURSION_DESIRED);
        let mut response = vec![header[0], header[1], flags, RECURSION_AVAILABLE | code];
        response.extend([0, u8::from(question.is_some()), 0, count, 0, 0, 0, 0]);
        response.extend(question.iter().flat_map(|question| question.bytes));
        for (kind, data) in records {
            response.extend([NAME_OF_QUESTION, kind, INTERNET].into_iter().flat_map(u16::to_be_bytes));
            response.extend(TTL_SECONDS.to_be_bytes());
            response.extend(u16::try_from(data.len()).expect("a host name is short").to_be_bytes());
            response.extend(data);
        }
        Some(response)
    }

    /// The type and the data of each record of a name.
    fn find(&self, name: &str) -> Vec<(u16, Vec<u8>)> {
        if let Some(reversed) = name.strip_suffix(".in-addr.arpa") {
            return self.pointer(reversed).into_iter().collect();
        }
        let entries = self.0.iter().filter(|(known, _)| known.eq_ignore_ascii_case(name));
        entries.map(|(_, address)| (ADDRESS, address.octets().into())).collect()
    }

    fn pointer(&self, reversed: &str) -> Option<(u16, Vec<u8>)> {
        let bits = reversed.parse::<Ipv4Addr>().ok()?.to_bits().swap_bytes();
        let (name, _) = self.0.iter().find(|(_, address)| address.to_bits() == bits)?;
        let mut data = Vec::new();
        for label in name.split('.').chain([""]) {
            data.push(u8::try_from(label.len()).ok().filter(|_| label.len() <= LABEL_BYTES_MAX)?);
            data.extend(label.bytes());
        }
        (data.len() <= NAME_BYTES_MAX).then_some((POINTER, data))
    }
}

/// The name for which a message asks.
pub(super) fn name_in(query: &[u8]) -> Option<String> {
    Some(Question::parse(query.get(12..)?)?.name)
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
/// So many addresses fit into 512 bytes beside a name of one label.
const RECORDS_MAX: usize = 26;
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 255;
