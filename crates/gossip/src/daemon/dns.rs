//! DNS for services and members, with the names that Consul's clients use.
//!
//! | question | answer |
//! |---|---|
//! | `[TAG.]NAME.service[.OVERLAY].DOMAIN`, `_NAME._tcp[.service].DOMAIN`, `_NAME._TAG[.service].DOMAIN` | A, AAAA and SRV of all instances that are not critical, in random order |
//! | `MEMBER.node[.OVERLAY].DOMAIN` | A or AAAA; TXT with the member's tags |
//! | `HEX.addr[.OVERLAY].DOMAIN` | the address itself: the targets of SRV answers are such names |
//!
//! Without an overlay's name the first one answers. All other names in the domain do not exist, and names outside are refused: no question is
//! passed on.
//!
//! **Invariants.** Answers may be kept for 0 seconds, so no client is sent to an instance that has failed since. Where not all fit, the
//! answer says so (TC), and the client asks again by TCP.
//!
//! Sources: RFC 1035, 2782 (SRV), 6891 (EDNS), 8020 (a name below which something exists does exist).

mod lookup;
mod stream;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, RecordSectionBuilder};
use domain::base::name::{NameBuilder, ToName};
use domain::base::{Message, MessageBuilder, Name, ParsedName, Serial, StaticCompressor, Ttl};
use domain::rdata::{A, Aaaa, Soa, ZoneRecordData};
use ovid_agent::rng::Rng;
use thiserror::Error;

pub use self::stream::{Questions, framed};
use super::directory::Directory;

/// The answers for one domain.
#[derive(Debug)]
pub struct Dns {
    domain: Name<Bytes>,
    /// Shuffles answers, so that clients that take the first one spread.
    rng: Rng,
}

/// A text that cannot be the domain of services.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("expected a domain such as \"ovid\" or \"services.example.org\", not {0:?}")]
pub struct DomainError(String);

/// How a question came, which limits its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

type Data = ZoneRecordData<Bytes, Name<Bytes>>;
type Builder = StaticCompressor<BytesMut>;

/// What there is to say about a question.
#[derive(Debug, Default)]
struct Found {
    /// Whether the name exists, also if it has no records of the wanted type.
    exists: bool,
    /// Records of the name.
    answers: Vec<Data>,
    /// The addresses of names in the answers.
    additional: Vec<(Name<Bytes>, IpAddr)>,
}

/// The longest answers: without EDNS, with it, and by TCP.
const UDP_BYTES: usize = 512;
const EDNS_BYTES_MAX: usize = 4096;
const TCP_BYTES_MAX: usize = 65_535;
/// The length of the record that EDNS adds.
const OPT_BYTES: usize = 11;
/// The length of the shortest record: an IPv4 address.
const RECORD_BYTES_MIN: usize = 16;

impl Dns {
    /// Answers for names in `domain`, such as `ovid`.
    pub fn new(domain: &str, rng: Rng) -> Result<Self, DomainError> {
        let name = Name::from_chars(domain.chars()).ok().filter(|name| !name.is_root());
        let domain = name.ok_or_else(|| DomainError(domain.to_owned()))?;
        Ok(Self { domain, rng })
    }

    /// Answers a message from what is known of each overlay. `None` if it is no question, and gets no answer.
    pub fn answer(
        &mut self,
        overlays: &[&Directory],
        question: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let message = Message::from_octets(question).ok().filter(|message| !message.header().qr())?;
        let directory = self.overlay_of(overlays, &message)?;
        let edns = message.opt();
        let limit = match (transport, &edns) {
            (Transport::Tcp, _) => TCP_BYTES_MAX,
            (Transport::Udp, None) => UDP_BYTES,
            (Transport::Udp, Some(edns)) => {
                usize::from(edns.udp_payload_size()).clamp(UDP_BYTES, EDNS_BYTES_MAX)
            }
        };
        let reserved = if edns.is_some() { OPT_BYTES } else { 0 };
        let (rcode, found) = match &edns {
            Some(edns) if edns.version() > 0 => (OptRcode::BADVERS, None),
            _ => match self.look_up(directory, &message, limit / RECORD_BYTES_MIN + 1) {
                Ok(found) => (if found.exists { OptRcode::NOERROR } else { OptRcode::NXDOMAIN }, Some(found)),
                Err(rcode) => (rcode.into(), None),
            },
        };
        let mut builder = MessageBuilder::from_target(StaticCompressor::new(BytesMut::new())).ok()?;
        // The builder refuses what reaches the limit.
        builder.set_push_limit(limit - reserved + 1);
        let mut answer = builder.start_error(&message, rcode.rcode());
        let mut additional = match found {
            None => answer.additional(),
            Some(found) => {
                answer.header_mut().set_aa(true);
                let name = message.sole_question().ok()?.qname().to_name::<Bytes>();
                self.write(directory, answer, &name, &found)
            }
        };
        if edns.is_some() {
            additional.set_push_limit(limit + 1);
            let written = additional.opt(|opt| {
                opt.set_udp_payload_size(u16::try_from(EDNS_BYTES_MAX).expect("a small number"));
                opt.set_rcode(rcode);
                Ok(())
            });
            written.ok()?;
        }
        Some(additional.finish().into_target().to_vec())
    }

    /// Looks a question up, and returns at most `room` answers. More would not fit.
    fn look_up(
        &mut self,
        directory: &Directory,
        message: &Message<&[u8]>,
        room: usize,
    ) -> Result<Found, Rcode> {
        if message.header().opcode() != Opcode::QUERY {
            return Err(Rcode::NOTIMP);
        }
        let question = message.sole_question().map_err(|_| Rcode::FORMERR)?;
        let is_ours = question.qname().ends_with(&self.domain);
        if !is_ours || !matches!(question.qclass(), Class::IN | Class::ANY) {
            return Err(Rcode::REFUSED);
        }
        let labels = self.labels_of(question.qname());
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        Ok(self.find(directory, &labels, question.qtype(), room))
    }

    /// The overlay that a question names; the first one if it names none.
    fn overlay_of<'d>(&self, overlays: &[&'d Directory], message: &Message<&[u8]>) -> Option<&'d Directory> {
        let first = *overlays.first()?;
        let question =
            message.sole_question().ok().filter(|question| question.qname().ends_with(&self.domain));
        let Some(question) = question.filter(|_| overlays.len() > 1) else { return Some(first) };
        let labels = self.labels_of(question.qname());
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        Some(lookup::named(overlays, &labels).unwrap_or(first))
    }

    /// The labels in front of the domain.
    fn labels_of(&self, name: &ParsedName<&[u8]>) -> Vec<String> {
        let own_labels = name.label_count().saturating_sub(self.domain.label_count());
        let labels = name.iter().take(own_labels);
        labels.map(|label| String::from_utf8_lossy(label.as_slice()).into_owned()).collect()
    }

    /// Writes what was found, as far as there is room.
    fn write(
        &self,
        directory: &Directory,
        mut answer: AnswerBuilder<Builder>,
        name: &Name<Bytes>,
        found: &Found,
    ) -> AdditionalBuilder<Builder> {
        let has_answers = !found.answers.is_empty();
        let are_complete = found.answers.iter().all(|data| push(&mut answer, name, data));
        answer.header_mut().set_tc(!are_complete);
        let mut authority = answer.authority();
        if !has_answers && let Some(soa) = self.soa(directory) {
            // If there is no room for it, the client only cannot keep the answer, which it should not do anyway.
            let _ = authority.push((&self.domain, Class::IN, Ttl::ZERO, soa));
        }
        let mut additional = authority.additional();
        if are_complete {
            // Clients look up by themselves what is missing here.
            let _ = found.additional.iter().all(|(name, ip)| push(&mut additional, name, &address(*ip)));
        }
        additional
    }

    fn soa(&self, directory: &Directory) -> Option<Data> {
        let serial = u32::try_from(directory.index() & u64::from(u32::MAX)).expect("masked");
        let [server, contact] = [NAMESERVER, "hostmaster"].map(|label| self.name([label]));
        let seconds = Ttl::from_secs;
        let soa = Soa::new(
            server?,
            contact?,
            Serial(serial),
            seconds(3600),
            seconds(600),
            seconds(86_400),
            Ttl::ZERO,
        );
        Some(soa.into())
    }

    /// The name of these labels in the domain; `None` if it would be too long.
    fn name<'a>(&self, labels: impl IntoIterator<Item = &'a str>) -> Option<Name<Bytes>> {
        let mut name = NameBuilder::new_bytes();
        for label in labels {
            if label.is_empty() {
                return None;
            }
            name.append_label(label.as_bytes()).ok()?;
        }
        name.append_origin(&self.domain).ok()
    }
}

/// The name of the server of this domain, which is the member that answers.
const NAMESERVER: &str = "ns";

/// Adds a record. False if there is no room.
fn push(section: &mut impl RecordSectionBuilder<Builder>, name: &Name<Bytes>, data: &Data) -> bool {
    section.push((name, Class::IN, Ttl::ZERO, data)).is_ok()
}

fn address(ip: IpAddr) -> Data {
    match ip {
        IpAddr::V4(ip) => A::new(ip).into(),
        IpAddr::V6(ip) => Aaaa::new(ip).into(),
    }
}

/// Whether a question for records of the type `wanted` asks for those of `kind`.
fn wants(wanted: Rtype, kind: Rtype) -> bool {
    wanted == kind || wanted == Rtype::ANY
}

/// Whether a question wants an address of this kind.
fn wants_ip(wanted: Rtype, ip: IpAddr) -> bool {
    wants(wanted, if ip.is_ipv4() { Rtype::A } else { Rtype::AAAA })
}
