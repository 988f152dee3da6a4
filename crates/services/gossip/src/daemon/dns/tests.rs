//! Tests DNS queries and responses from the client's side.

use std::fmt::Display;

use domain::base::ParsedName;
use domain::rdata::AllRecordData;
use ovid_agent::rng::Rng;
use proptest::prelude::*;

use super::super::directory::sample::{directory, member, member_at, service};
use super::super::model::{Member, Service, Weights};
use super::*;

type Parsed<'a> = AllRecordData<&'a [u8], ParsedName<&'a [u8]>>;

/// A response in text form, with each section sorted.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    rcode: Rcode,
    is_truncated: bool,
    answers: Vec<String>,
    authority: Vec<String>,
    additional: Vec<String>,
}

fn question(name: &str, kind: Rtype, edns: Option<u16>) -> Vec<u8> {
    let mut question = MessageBuilder::new_bytes().question();
    question.header_mut().set_id(7);
    question.push((Name::<Bytes>::from_chars(name.chars()).expect("a name"), kind)).expect("room");
    let mut additional = question.additional();
    if let Some(size) = edns {
        let opt = additional.opt(|opt| {
            opt.set_udp_payload_size(size);
            Ok(())
        });
        opt.expect("room");
    }
    additional.finish().to_vec()
}

fn ask_by(directory: &Directory, question: &[u8], transport: Transport) -> Seen {
    ask_all(&[directory], question, transport)
}

fn ask_all(overlays: &[&Directory], question: &[u8], transport: Transport) -> Seen {
    let mut dns = Dns::new("ovid", Rng::new(1)).expect("a domain");
    let answer = dns.answer(overlays, question, transport).expect("an answer");
    let message = Message::from_octets(&answer[..]).expect("a message");
    assert_eq!(message.header().id(), 7);
    let (_, answers, authority, additional) = message.sections().expect("four sections");
    let texts = |records: domain::base::message::RecordSection<'_, &[u8]>| {
        let records = records.limit_to::<Parsed<'_>>().map(|record| record.expect("a record"));
        let records = records.filter(|record| record.rtype() != Rtype::OPT);
        let text = |name: &dyn Display, data: &dyn Display, kind: Rtype| format!("{name} {kind} {data}");
        let mut texts: Vec<String> =
            records.map(|record| text(record.owner(), record.data(), record.rtype())).collect();
        texts.sort();
        texts
    };
    Seen {
        rcode: message.header().rcode(),
        is_truncated: message.header().tc(),
        answers: texts(answers),
        authority: texts(authority),
        additional: texts(additional),
    }
}

fn ask(directory: &Directory, name: &str, kind: Rtype) -> Seen {
    ask_by(directory, &question(name, kind, Some(1232)), Transport::Udp)
}

#[test]
fn a_service_has_the_addresses_of_its_healthy_instances() {
    let directory = directory();
    for name in [
        "web.service.ovid",
        "WEB.Service.dc1.ovid",
        "_web._tcp.ovid",
        "_web._tcp.service.ovid",
        "_web._v1.dc1.ovid",
        "v1.web.service.ovid",
    ] {
        let seen = ask(&directory, name, Rtype::A);
        // The name in each record repeats the queried name, including its case.
        assert_eq!(seen.answers, [format!("{name} A 10.0.0.1"), format!("{name} A 10.0.0.2")]);
    }
    assert_eq!(
        ask(&directory, "on-b.web.service.ovid", Rtype::A).answers,
        ["on-b.web.service.ovid A 10.0.0.2"]
    );
    assert_eq!(ask(&directory, "db.service.ovid", Rtype::A).answers, ["db.service.ovid A 192.168.0.7"]);
    assert_eq!(ask(&directory, "db.service.ovid", Rtype::AAAA).answers, ["db.service.ovid AAAA 2001:db8::7"]);
}

#[test]
fn a_name_selects_its_cluster_and_defaults_to_the_first() {
    let (first, mut second) = (directory(), Directory::new("z", "west.eu"));
    second.set_member(member_at("z", "10.9.0.1:7946"));
    second.set_service("z", "web", Some(service("web")));
    let ask = |name: &str, kind| {
        let seen = ask_all(&[&first, &second], &question(name, kind, Some(1232)), Transport::Udp);
        (seen.rcode, seen.answers)
    };
    for (name, answers) in [
        ("web.service.ovid", &["10.0.0.1", "10.0.0.2"][..]),
        ("web.service.dc1.ovid", &["10.0.0.1", "10.0.0.2"]),
        ("web.service.West.EU.ovid", &["10.9.0.1"]),
        ("z.node.west.eu.ovid", &["10.9.0.1"]),
        ("eu.ovid", &[]),
    ] {
        let answers = answers.iter().map(|ip| format!("{name} A {ip}")).collect();
        assert_eq!(ask(name, Rtype::A), (Rcode::NOERROR, answers));
    }
    assert_eq!(
        ask("web.service.west.eu.ovid", Rtype::SRV).1,
        ["web.service.west.eu.ovid SRV 1 1 80 z.node.west.eu.ovid"]
    );
    for missing in ["z.node.ovid", "db.service.west.eu.ovid", "web.service.east.eu.ovid"] {
        assert_eq!(ask(missing, Rtype::A).0, Rcode::NXDOMAIN, "{missing}");
    }
}

#[test]
fn srv_answers_have_weights_and_names_that_resolve() {
    let mut directory = directory();
    let weights = Weights { passing: 10, warning: 2 };
    for member in ["a", "b"] {
        directory.set_service(member, "web-1", Some(Service { weights, ..service("web") }));
    }
    let seen = ask(&directory, "web.service.ovid", Rtype::SRV);
    assert_eq!(
        seen.answers,
        ["web.service.ovid SRV 1 10 80 a.node.dc1.ovid", "web.service.ovid SRV 1 2 80 b.node.dc1.ovid",]
    );
    assert_eq!(seen.additional, ["a.node.dc1.ovid A 10.0.0.1", "b.node.dc1.ovid A 10.0.0.2"]);
    let seen = ask(&directory, "db.service.ovid", Rtype::SRV);
    assert_eq!(
        seen.answers,
        [
            "db.service.ovid SRV 1 1 80 20010db8000000000000000000000007.addr.dc1.ovid",
            "db.service.ovid SRV 1 1 80 c0a80007.addr.dc1.ovid",
        ]
    );
    for name in ["c0a80007.addr.dc1.ovid", "a.node.dc1.ovid", "a.node.ovid"] {
        assert_eq!(ask(&directory, name, Rtype::A).answers.len(), 1, "{name}");
    }
}

#[test]
fn member_tags_are_txt_records() {
    let mut directory = directory();
    directory.set_member(Member { rack: "r1".into(), ..member_at("web1.example.org", "[2001:db8::1]:7946") });
    let name = "web1.example.org.node.ovid";
    assert_eq!(ask(&directory, name, Rtype::AAAA).answers, [format!("{name} AAAA 2001:db8::1")]);
    assert_eq!(
        ask(&directory, name, Rtype::TXT).answers,
        [format!("{name} TXT \"rack=r1\""), format!("{name} TXT \"team=blue\""),]
    );
}

#[test]
fn missing_names_and_missing_types_get_different_answers() {
    let directory = directory();
    let soa = "ovid SOA ns.ovid. hostmaster.ovid.";
    for (name, kind, rcode) in [
        ("unknown.service.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("on-c.web.service.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("unknown.node.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("web.service.other.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("zz.addr.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("unknown.ovid", Rtype::A, Rcode::NXDOMAIN),
        ("web.service.ovid", Rtype::MX, Rcode::NOERROR),
        ("a.node.ovid", Rtype::AAAA, Rcode::NOERROR),
        ("ovid", Rtype::A, Rcode::NOERROR),
        // Resolvers that query label by label must not get NXDOMAIN here (RFC 8020).
        ("service.ovid", Rtype::NS, Rcode::NOERROR),
        ("node.dc1.ovid", Rtype::A, Rcode::NOERROR),
        ("dc1.ovid", Rtype::A, Rcode::NOERROR),
        ("_tcp.service.ovid", Rtype::A, Rcode::NOERROR),
        ("_tcp.ovid", Rtype::A, Rcode::NOERROR),
    ] {
        let seen = ask(&directory, name, kind);
        assert_eq!((seen.rcode, seen.answers.len()), (rcode, 0), "{name}");
        assert!(seen.authority[0].starts_with(soa), "{name}: {:?}", seen.authority);
    }
    for name in ["example.org", "ovid.example.org", "."] {
        let seen = ask(&directory, name, Rtype::A);
        assert_eq!((seen.rcode, seen.authority.len()), (Rcode::REFUSED, 0), "{name}");
    }
}

#[test]
fn parents_of_dotted_names_exist() {
    let mut directory = directory();
    directory.set_member(member("web1.example.org"));
    directory.set_service("a", "api", Some(Service { tags: vec!["v1.2".into()], ..service("api") }));
    for (name, rcode) in [
        ("org.node.ovid", Rcode::NOERROR),
        ("example.org.node.ovid", Rcode::NOERROR),
        ("xample.org.node.ovid", Rcode::NXDOMAIN),
        ("2.api.service.ovid", Rcode::NOERROR),
        ("3.api.service.ovid", Rcode::NXDOMAIN),
    ] {
        assert_eq!(ask(&directory, name, Rtype::A).rcode, rcode, "{name}");
    }
    assert_eq!(ask(&directory, "v1.2.api.service.ovid", Rtype::A).answers.len(), 1);
}

#[test]
fn a_service_whose_address_is_a_name_is_an_alias() {
    let mut directory = Directory::new("a", "dc1");
    directory.set_member(member("a"));
    directory.set_service("a", "1", Some(Service { address: "db.example.org".into(), ..service("db") }));
    assert_eq!(
        ask(&directory, "db.service.ovid", Rtype::A).answers,
        ["db.service.ovid CNAME db.example.org."]
    );
    assert_eq!(
        ask(&directory, "db.service.ovid", Rtype::SRV).answers,
        ["db.service.ovid SRV 1 1 80 db.example.org"]
    );
}

#[test]
fn large_answers_are_truncated_over_udp_and_complete_over_tcp() {
    let mut directory = Directory::new("m0", "dc1");
    for number in 0..200 {
        let name = format!("m{number}");
        directory.set_member(member_at(&name, &format!("10.0.1.{number}:7946")));
        directory.set_service(&name, "web", Some(service("web")));
    }
    let mut sizes = Vec::new();
    for (edns, transport, is_truncated) in [
        (None, Transport::Udp, true),
        (Some(1232), Transport::Udp, true),
        (Some(100), Transport::Udp, true),
        (Some(65_535), Transport::Udp, false),
        (None, Transport::Tcp, false),
    ] {
        let question = question("web.service.ovid", Rtype::A, edns);
        let answer =
            Dns::new("ovid", Rng::new(1)).expect("a domain").answer(&[&directory], &question, transport);
        sizes.push(answer.expect("an answer").len());
        let seen = ask_by(&directory, &question, transport);
        assert_eq!(
            (seen.is_truncated, seen.answers.len() == 200),
            (is_truncated, !is_truncated),
            "{edns:?} {transport:?}"
        );
    }
    assert!(sizes[0] <= 512 && sizes[0] > 490, "{sizes:?}");
    assert!(sizes[1] <= 1232 && sizes[1] > 1210, "{sizes:?}");
    assert!(sizes[2] <= 512, "{sizes:?}");
}

#[test]
fn the_domain_can_be_any_but_the_root() {
    let directory = directory();
    let question = question("web.service.corp.example.org", Rtype::A, None);
    let mut dns = Dns::new("Corp.example.org", Rng::new(1)).expect("a domain");
    let answer = dns.answer(&[&directory], &question, Transport::Udp).expect("an answer");
    assert_eq!((answer[3] & 15, answer[7]), (0, 2));
    for domain in ["", ".", "a..b", &"a".repeat(64)] {
        assert_eq!(Dns::new(domain, Rng::new(1)).err(), Some(DomainError(domain.to_owned())));
    }
}

#[test]
fn answers_come_in_random_order() {
    let directory = directory();
    let mut dns = Dns::new("ovid.", Rng::new(3)).expect("a domain");
    let question = question("web.service.ovid", Rtype::A, None);
    let answers: std::collections::BTreeSet<_> =
        (0..20).map(|_| dns.answer(&[&directory], &question, Transport::Udp).expect("an answer")).collect();
    assert_eq!(answers.len(), 2);
}

#[test]
fn invalid_queries_get_an_error_or_no_response() {
    let directory = directory();
    let mut dns = Dns::new("ovid", Rng::new(1)).expect("a domain");
    let mut ask = |bytes: &[u8]| dns.answer(&[&directory], bytes, Transport::Udp);
    let good = question("web.service.ovid", Rtype::A, Some(1232));
    assert_eq!(ask(&good[..5]), None);
    let answer = ask(&good).expect("an answer");
    // The server must ignore a message that is itself a response, or two servers could answer each other
    // forever.
    assert_eq!(ask(&answer), None);
    let rcode = |answer: Option<Vec<u8>>| answer.expect("an answer")[3] & 15;
    assert_eq!(rcode(ask(&good[..20])), 1);
    let update = [&good[..2], &[5 << 3], &good[3..]].concat();
    assert_eq!(rcode(ask(&update)), 4);
    // EDNS version 1 gets the response code BADVERS (16). The header carries the code's low bits, which are
    // 0, and the OPT record carries its high bits.
    let version = good.len() - 5;
    let newer = [&good[..version], &[1], &good[version + 1..]].concat();
    let answer = ask(&newer).expect("an answer");
    assert_eq!((answer[3] & 15, answer[answer.len() - 6]), (0, 1));
}

proptest! {
    #[test]
    fn any_bytes_are_survived(bytes in prop::collection::vec(any::<u8>(), 0..80), at in 0usize..60, byte: u8) {
        let mut dns = Dns::new("ovid", Rng::new(1)).expect("a domain");
        let directory = directory();
        let _ = dns.answer(&[&directory], &bytes, Transport::Udp);
        let mut question = question("v1.web.service.dc1.ovid", Rtype::ANY, Some(600));
        let at = at % question.len();
        question[at] = byte;
        if let Some(answer) = dns.answer(&[&directory], &question, Transport::Udp) {
            prop_assert!(answer.len() <= 4096);
        }
    }
}

#[test]
fn addresses_of_members_and_services_have_pointers() {
    let directory = directory();
    let v6 = format!("7.{}8.B.D.0.1.0.0.2.IP6.arpa", "0.".repeat(23));
    for (name, target) in
        [("2.0.0.10.in-addr.arpa", "b.node"), ("7.0.168.192.in-addr.arpa", "db.service"), (&v6, "db.service")]
    {
        assert_eq!(ask(&directory, name, Rtype::PTR).answers, [format!("{name} PTR {target}.dc1.ovid.")]);
    }
    for name in ["9.0.0.10.in-addr.arpa", "0.10.in-addr.arpa", "1.ip6.arpa"] {
        assert_eq!(ask(&directory, name, Rtype::PTR).rcode, Rcode::REFUSED, "{name}");
    }
}

#[test]
fn a_client_that_accepts_large_datagrams_gets_all_instances() {
    let mut directory = directory();
    for port in 0..120 {
        directory.set_service("a", &port.to_string(), Some(Service { port, ..service("many") }));
    }
    let ask =
        |size| ask_by(&directory, &question("many.service.ovid", Rtype::SRV, Some(size)), Transport::Udp);
    assert!(ask(4096).is_truncated);
    assert_eq!((ask(8192).answers.len(), ask(8192).is_truncated), (120, false));
}

#[test]
fn a_cname_in_the_domain_comes_with_its_address() {
    let mut directory = directory();
    for (name, address) in [("to-b", "b.node.ovid"), ("loop", "loop.service.ovid")] {
        directory.set_service("a", name, Some(Service { address: address.into(), ..service(name) }));
    }
    let answers = ask(&directory, "to-b.service.ovid", Rtype::A).answers;
    assert_eq!(answers, ["b.node.ovid A 10.0.0.2", "to-b.service.ovid CNAME b.node.ovid."]);
    assert_eq!(ask(&directory, "loop.service.ovid", Rtype::A).answers.len(), 1);
}
