//! DNS lookups of services and members, using Consul's naming scheme.
//!
//! - `[TAG.]NAME.service[.CLUSTER].DOMAIN`, `_NAME._tcp[.service].DOMAIN` and `_NAME._TAG[.service].DOMAIN`:
//!   A, AAAA and SRV records of all non-critical instances, in random order.
//! - `MEMBER.node[.CLUSTER].DOMAIN`: an A or AAAA record, and TXT records with the member's tags.
//! - `HEX.addr[.CLUSTER].DOMAIN`: the address encoded in the name. SRV records use such names as targets.
//! - Names under `in-addr.arpa` and `ip6.arpa`: a PTR record, if a member or a service has the address.
//!
//! A name without `CLUSTER` refers to the daemon's first cluster. Names in the domain that match none of
//! these patterns get NXDOMAIN. All other names get REFUSED, because queries are never forwarded.
//!
//! **Invariants.** Records have a TTL of 0, so a cached answer never sends a client to an instance that has
//! since failed. If the records do not all fit into a datagram, the response sets the TC flag and the client
//! retries over TCP.
//!
//! Sources: RFC 1035, 2782 (SRV), 6891 (EDNS), 8020 (a name with descendants must not get NXDOMAIN).

mod lookup;
mod reverse;
mod stream;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, RecordSectionBuilder};
use domain::base::name::{NameBuilder, ToName};
use domain::base::{Message, MessageBuilder, Name, Serial, StaticCompressor, Ttl};
use domain::rdata::{A, Aaaa, Soa, ZoneRecordData};
use ovid_agent::rng::Rng;
use thiserror::Error;

pub(crate) use self::stream::{Questions, framed};
use super::directory::Directory;

/// The authoritative DNS responder for one domain.
#[derive(Debug)]
pub(crate) struct Dns {
    domain: Name<Bytes>,
    /// Shuffles the records. Many clients use only the first record, so shuffling spreads the load.
    rng: Rng,
}

/// The error for an invalid domain name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("expected a domain such as \"ovid\" or \"services.example.org\", not {0:?}")]
pub(crate) struct DomainError(String);

/// The transport of a query, which limits the size of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

type Data = ZoneRecordData<Bytes, Name<Bytes>>;
type Builder = StaticCompressor<BytesMut>;

/// The result of a lookup.
#[derive(Debug, Default)]
struct LookupResult {
    /// Whether the name exists, even if it has no records of the requested type.
    exists: bool,
    /// The answer section.
    answers: Vec<Data>,
    /// The rest of the answer section, if it starts with a CNAME for a name in the domain.
    aliased: Vec<(Name<Bytes>, Data)>,
    /// The additional section: addresses of the names that appear in the answers.
    additional: Vec<(Name<Bytes>, IpAddr)>,
}

/// The maximum response sizes: UDP without EDNS, UDP with EDNS, and TCP.
const UDP_BYTES: usize = 512;
const EDNS_BYTES_MAX: usize = 65_507;
const TCP_BYTES_MAX: usize = 65_535;
/// The size of the largest query over UDP, as announced to clients.
const QUERY_BYTES_MAX: u16 = 4096;
/// How many CNAME records are followed.
const CNAMES_MAX: usize = 3;
/// The size of the EDNS OPT record.
const OPT_BYTES: usize = 11;
/// The size of the smallest record, an A record.
const RECORD_BYTES_MIN: usize = 16;

impl Dns {
    /// Creates a responder for names in `domain`, such as `ovid`.
    pub(crate) fn new(domain: &str, rng: Rng) -> Result<Self, DomainError> {
        let name = Name::from_chars(domain.chars()).ok().filter(|name| !name.is_root());
        let domain = name.ok_or_else(|| DomainError(domain.to_owned()))?;
        Ok(Self { domain, rng })
    }

    /// Answers a query from the clusters' directories. Returns `None` if the message is not a query and must
    /// be ignored.
    pub(crate) fn answer(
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
            _ => match self.look_up((directory, overlays), &message, limit / RECORD_BYTES_MIN + 1) {
                Ok(found) => (if found.exists { OptRcode::NOERROR } else { OptRcode::NXDOMAIN }, Some(found)),
                Err(rcode) => (rcode.into(), None),
            },
        };
        let mut builder = MessageBuilder::from_target(StaticCompressor::new(BytesMut::new())).ok()?;
        // The builder's limit is exclusive.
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
                opt.set_udp_payload_size(QUERY_BYTES_MAX);
                opt.set_rcode(rcode);
                Ok(())
            });
            written.ok()?;
        }
        Some(additional.finish().into_target().to_vec())
    }

    /// Looks up a query. Returns at most `records_max` records, since more would not fit in the response.
    fn look_up(
        &mut self,
        (directory, overlays): (&Directory, &[&Directory]),
        message: &Message<&[u8]>,
        records_max: usize,
    ) -> Result<LookupResult, Rcode> {
        if message.header().opcode() != Opcode::QUERY {
            return Err(Rcode::NOTIMP);
        }
        let question = message.sole_question().map_err(|_| Rcode::FORMERR)?;
        let (name, wanted) = (question.qname(), question.qtype());
        if !matches!(question.qclass(), Class::IN | Class::ANY) {
            return Err(Rcode::REFUSED);
        }
        if !name.ends_with(&self.domain) {
            let pointer = wants(wanted, Rtype::PTR).then(|| self.pointer(overlays, &name.to_string()));
            return pointer.flatten().map(|pointer| LookupResult::of([pointer])).ok_or(Rcode::REFUSED);
        }
        let labels = self.labels_of(name);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let mut found = self.find(directory, &labels, wanted, records_max);
        if matches!(wanted, Rtype::A | Rtype::AAAA) {
            self.follow_cname(overlays, (name.to_name(), &mut found), wanted, records_max);
        }
        Ok(found)
    }

    /// If the answer is a CNAME whose target is in the domain, adds the target's records. Stub resolvers do
    /// not follow a CNAME themselves.
    fn follow_cname(
        &mut self,
        overlays: &[&Directory],
        (owner, found): (Name<Bytes>, &mut LookupResult),
        wanted: Rtype,
        max: usize,
    ) {
        let mut owners = vec![owner];
        while let Some(Data::Cname(cname)) = found.aliased.last().map(|last| &last.1).or(found.answers.last())
        {
            let name = cname.cname().clone();
            if !name.ends_with(&self.domain) || owners.contains(&name) || owners.len() > CNAMES_MAX {
                return;
            }
            let labels = self.labels_of(&name);
            let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
            let directory = lookup::named(overlays, &labels).unwrap_or(overlays[0]);
            let answers = self.find(directory, &labels, wanted, max).answers;
            found.aliased.extend(answers.into_iter().map(|data| (name.clone(), data)));
            owners.push(name);
        }
    }

    /// The directory of the cluster that a query names, or of the first cluster by default.
    fn overlay_of<'d>(&self, overlays: &[&'d Directory], message: &Message<&[u8]>) -> Option<&'d Directory> {
        let first = *overlays.first()?;
        let question =
            message.sole_question().ok().filter(|question| question.qname().ends_with(&self.domain));
        let Some(question) = question.filter(|_| overlays.len() > 1) else { return Some(first) };
        let labels = self.labels_of(question.qname());
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        Some(lookup::named(overlays, &labels).unwrap_or(first))
    }

    /// The labels of `name`, without the domain suffix.
    fn labels_of(&self, name: &impl ToName) -> Vec<String> {
        let own_labels = name.iter_labels().count().saturating_sub(self.domain.label_count());
        let labels = name.iter_labels().take(own_labels);
        labels.map(|label| String::from_utf8_lossy(label.as_slice()).into_owned()).collect()
    }

    /// Writes as many of the records as fit.
    fn write(
        &self,
        directory: &Directory,
        mut answer: AnswerBuilder<Builder>,
        name: &Name<Bytes>,
        found: &LookupResult,
    ) -> AdditionalBuilder<Builder> {
        let has_answers = !found.answers.is_empty();
        let are_complete = found.answers.iter().all(|data| push(&mut answer, name, data))
            && found.aliased.iter().all(|(name, data)| push(&mut answer, name, data));
        answer.header_mut().set_tc(!are_complete);
        let mut authority = answer.authority();
        if !has_answers && let Some(soa) = self.soa(directory) {
            // Ignore the error if the SOA record does not fit. The client needs that record only to cache the
            // negative answer, and we do not want answers to be cached anyway.
            let _ = authority.push((&self.domain, Class::IN, Ttl::ZERO, soa));
        }
        let mut additional = authority.additional();
        if are_complete {
            // Stop when the response is full. Clients look up the remaining addresses with further queries.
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

    /// Appends the domain to `labels`. Returns `None` if the result is not a valid name.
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

/// The response to a query that cannot be answered, because the token for DNS is not accepted.
pub(super) fn failure(question: &[u8]) -> Option<Vec<u8>> {
    let message = Message::from_octets(question).ok().filter(|message| !message.header().qr())?;
    Some(MessageBuilder::new_vec().start_error(&message, Rcode::SERVFAIL).finish())
}

/// The label of the domain's name server. It resolves to whichever member answers the query.
const NAMESERVER: &str = "ns";

/// Adds a record. Returns false if it does not fit.
fn push(section: &mut impl RecordSectionBuilder<Builder>, name: &Name<Bytes>, data: &Data) -> bool {
    section.push((name, Class::IN, Ttl::ZERO, data)).is_ok()
}

fn address(ip: IpAddr) -> Data {
    match ip {
        IpAddr::V4(ip) => A::new(ip).into(),
        IpAddr::V6(ip) => Aaaa::new(ip).into(),
    }
}

/// Whether a query for type `wanted` matches records of type `kind`.
fn wants(wanted: Rtype, kind: Rtype) -> bool {
    wanted == kind || wanted == Rtype::ANY
}

/// Whether a query for type `wanted` matches the address family of `ip`.
fn wants_ip(wanted: Rtype, ip: IpAddr) -> bool {
    wants(wanted, if ip.is_ipv4() { Rtype::A } else { Rtype::AAAA })
}
