//! Resolves a name in the domain to its records.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use domain::base::Name;
use domain::base::iana::Rtype;
use domain::rdata::rfc1035::TxtBuilder;
use domain::rdata::{Cname, Ns, Srv};
use ovid_agent::sorted::SortedSet;

use super::super::directory::{Directory, Host, Instance, ip, metadata};
use super::super::model::{Member, Status};
use super::{Data, Dns, LookupResult, NAMESERVER, address, wants, wants_ip};

/// The labels that mark service, member and address names.
const SERVICE: &str = "service";
const NODE: &str = "node";
const ADDR: &str = "addr";

impl LookupResult {
    /// An empty non-terminal: a name that has descendants but no records.
    fn empty() -> Self {
        Self { exists: true, ..Self::default() }
    }

    pub(super) fn of(answers: impl IntoIterator<Item = Data>) -> Self {
        Self { answers: answers.into_iter().collect(), ..Self::empty() }
    }

    fn missing() -> Self {
        Self::default()
    }
}

impl Dns {
    /// Looks up the name that consists of `labels` followed by the domain.
    pub(super) fn find(
        &mut self,
        directory: &Directory,
        labels: &[&str],
        wanted: Rtype,
        records_max: usize,
    ) -> LookupResult {
        let labels = without_overlay(directory.overlay(), labels);
        let Some((kind, rest)) = labels.split_last() else {
            return self.apex(directory, wanted);
        };
        let is = |name: &str| kind.eq_ignore_ascii_case(name);
        if rest.is_empty() && is(NAMESERVER) {
            return LookupResult::of(own_ip(directory).filter(|ip| wants_ip(wanted, *ip)).map(address));
        }
        match rest {
            // Resolvers that use QNAME minimisation query these parent names first.
            [] if is(SERVICE) || is(NODE) || is(ADDR) || kind.starts_with('_') => LookupResult::empty(),
            _ if is(SERVICE) => self.service(directory, rest, wanted, records_max),
            _ if is(NODE) => node(directory, &rest.join("."), wanted),
            [hex] if is(ADDR) => match address_of(hex) {
                Some(ip) => LookupResult::of(wants_ip(wanted, ip).then(|| address(ip))),
                None => LookupResult::missing(),
            },
            [name] if name.starts_with('_') && kind.starts_with('_') => {
                self.service(directory, labels, wanted, records_max)
            }
            _ if is_in(directory.overlay(), &labels.join(".")) => LookupResult::empty(),
            _ => LookupResult::missing(),
        }
    }

    /// The records of the domain itself.
    fn apex(&self, directory: &Directory, wanted: Rtype) -> LookupResult {
        let mut found = LookupResult::empty();
        if wants(wanted, Rtype::SOA) {
            found.answers.extend(self.soa(directory));
        }
        if wants(wanted, Rtype::NS)
            && let Some(server) = self.name([NAMESERVER])
        {
            found.additional.extend(own_ip(directory).map(|ip| (server.clone(), ip)));
            found.answers.push(Ns::new(server).into());
        }
        found
    }

    fn service(
        &mut self,
        directory: &Directory,
        labels: &[&str],
        wanted: Rtype,
        records_max: usize,
    ) -> LookupResult {
        let (name, tag) = match labels {
            // The RFC 2782 form. Consul also accepts a tag in place of the protocol.
            [name, protocol] if name.starts_with('_') && protocol.starts_with('_') => {
                let tag = Some(&protocol[1..]).filter(|tag| !tag.eq_ignore_ascii_case("tcp"));
                (name[1..].to_owned(), tag.map(str::to_owned))
            }
            [label] if label.starts_with('_') => return LookupResult::empty(),
            _ => split(directory, labels),
        };
        let healthy: Vec<Instance<'_>> =
            directory.instances(&name).filter(|instance| instance.status() != Status::Critical).collect();
        let mut matching: Vec<Instance<'_>> = healthy
            .iter()
            .copied()
            .filter(|instance| tag.as_ref().is_none_or(|tag| instance.has_tag(tag)))
            .collect();
        if matching.is_empty() {
            // A tag may contain dots. For example, the tag `v1.2` creates the name `v1.2.NAME`, whose parent
            // `2.NAME` must then exist as an empty non-terminal.
            let has_descendants = tag.is_some_and(|tag| {
                let mut tags = healthy.iter().flat_map(|instance| &instance.service.tags);
                tags.any(|known| is_below(known, &tag))
            });
            return if has_descendants { LookupResult::empty() } else { LookupResult::missing() };
        }
        self.rng.shuffle(&mut matching);
        let mut found = LookupResult::of(addresses(&matching, wanted, records_max));
        if wants(wanted, Rtype::SRV) {
            matching.truncate(records_max);
            self.add_srv_records(directory, &matching, &mut found);
        }
        found
    }

    /// Adds an SRV record for each instance, and address records for the targets.
    fn add_srv_records(&self, directory: &Directory, instances: &[Instance<'_>], found: &mut LookupResult) {
        let mut targets = SortedSet::new();
        for instance in instances {
            let Some((target, ip)) = self.target(directory, *instance) else {
                continue;
            };
            let weights = instance.service.weights;
            let weight = if instance.status() == Status::Warning { weights.warning } else { weights.passing };
            found.answers.push(Srv::new(1, weight, instance.service.port, target.clone()).into());
            if let Some(ip) = ip
                && targets.insert(target.clone())
            {
                found.additional.push((target, ip));
            }
        }
    }

    /// An instance's SRV target and the target's IP address. There is no address if the service was
    /// registered with a host name.
    fn target(&self, directory: &Directory, instance: Instance<'_>) -> Option<(Name<Bytes>, Option<IpAddr>)> {
        let ip = match instance.host() {
            Host::Ip(ip) => ip,
            Host::Name(name) => return Some((Name::from_chars(name.chars()).ok()?, None)),
        };
        let member = &*instance.member.name;
        let of_member =
            instance.service.address.is_empty().then(|| self.member_name(directory, member)).flatten();
        // A member's name may be invalid as a DNS name. In that case use `HEX.addr`, which is always valid.
        let target = of_member.or_else(|| self.in_overlay(directory, &[&hex(ip), ADDR]))?;
        Some((target, Some(ip)))
    }

    pub(super) fn member_name(&self, directory: &Directory, member: &str) -> Option<Name<Bytes>> {
        let labels: Vec<&str> = member.split('.').chain([NODE]).collect();
        self.in_overlay(directory, &labels)
    }

    /// Builds the name `LABELS.CLUSTER.DOMAIN`, or `LABELS.DOMAIN` if the former is invalid.
    pub(super) fn in_overlay(&self, directory: &Directory, labels: &[&str]) -> Option<Name<Bytes>> {
        let labels = labels.iter().copied();
        let overlay = directory.overlay().split('.');
        self.name(labels.clone().chain(overlay)).or_else(|| self.name(labels))
    }
}

/// Finds the cluster whose name is a suffix of `labels`. Failing that, finds a cluster whose name ends with
/// `labels`, as `west.eu` ends with `eu`.
pub(super) fn named<'d>(overlays: &[&'d Directory], labels: &[&str]) -> Option<&'d Directory> {
    let is_named = |overlay: &&&Directory| without_overlay(overlay.overlay(), labels).len() < labels.len();
    let is_above = |overlay: &&&Directory| is_in(overlay.overlay(), &labels.join("."));
    overlays.iter().find(is_named).or_else(|| overlays.iter().find(is_above)).copied()
}

/// Strips the cluster name from the end of `labels`, but only if it follows a label such as `service` or
/// `node`.
fn without_overlay<'a, 'b>(overlay: &str, labels: &'a [&'b str]) -> &'a [&'b str] {
    let parts = overlay.split('.').count();
    let Some(start) = labels.len().checked_sub(parts) else {
        return labels;
    };
    if !labels[start..]
        .iter()
        .copied()
        .zip(overlay.split('.'))
        .all(|(one, other)| one.eq_ignore_ascii_case(other))
    {
        return labels;
    }
    let rest = &labels[..start];
    let is_kind = |label: &&str| {
        label.starts_with('_') || [SERVICE, NODE, ADDR].iter().any(|kind| label.eq_ignore_ascii_case(kind))
    };
    if rest.last().is_some_and(is_kind) { rest } else { labels }
}

/// The distinct addresses of the instances. If the instances have only host names, returns a CNAME for one of
/// them.
fn addresses(instances: &[Instance<'_>], wanted: Rtype, records_max: usize) -> Vec<Data> {
    let mut seen = SortedSet::new();
    let mut answers = Vec::new();
    let mut name = None;
    for instance in instances {
        match instance.host() {
            Host::Ip(ip) if wants_ip(wanted, ip) && seen.insert(ip) => answers.push(address(ip)),
            Host::Ip(_) => {}
            Host::Name(host) => name = name.or(Some(host)),
        }
        if answers.len() == records_max {
            break;
        }
    }
    let wants_any = [Rtype::A, Rtype::AAAA, Rtype::CNAME].into_iter().any(|kind| wants(wanted, kind));
    if answers.is_empty() && wants_any && seen.is_empty() {
        let name = name.and_then(|name| Name::<Bytes>::from_chars(name.chars()).ok());
        answers.extend(name.map(|name| Data::from(Cname::new(name))));
    }
    answers
}

fn node(directory: &Directory, name: &str, wanted: Rtype) -> LookupResult {
    let Some(member) = directory.member_in_any_case(name) else {
        let has_descendants = directory.nodes().any(|member| is_below(&member.name, name));
        return if has_descendants { LookupResult::empty() } else { LookupResult::missing() };
    };
    let mut found = match directory.host_of(member) {
        Host::Ip(ip) => LookupResult::of(wants_ip(wanted, ip).then(|| address(ip))),
        Host::Name(host) => {
            return LookupResult::of(
                Name::<Bytes>::from_chars(host.chars()).ok().map(|name| Data::from(Cname::new(name))),
            );
        }
    };
    if wants(wanted, Rtype::TXT) {
        found.answers.extend(texts(member));
    }
    found
}

/// One TXT record per tag.
fn texts(member: &Member) -> impl Iterator<Item = Data> {
    metadata(member).filter_map(|(key, value)| {
        let mut text = TxtBuilder::new_bytes();
        text.append_slice(format!("{key}={value}").as_bytes()).ok()?;
        text.finish().ok().map(Data::from)
    })
}

/// Splits `[TAG.]NAME` into name and tag. Both may contain dots, which makes the split ambiguous, so this
/// picks the shortest suffix that names an existing service.
fn split(directory: &Directory, labels: &[&str]) -> (String, Option<String>) {
    let splits = (0..labels.len()).rev().map(|start| {
        let (tag, name) = labels.split_at(start);
        (name.join("."), (!tag.is_empty()).then(|| tag.join(".")))
    });
    let mut splits = splits.take(LABELS_MAX);
    let known = splits.find(|(name, _)| directory.instances(name).next().is_some());
    known.unwrap_or_else(|| (labels.join("."), None))
}

/// The maximum number of labels in a service name.
const LABELS_MAX: usize = 8;

/// Whether `name` is `parent` or ends with `.parent`.
fn is_in(name: &str, parent: &str) -> bool {
    name.eq_ignore_ascii_case(parent) || is_below(name, parent)
}

/// Whether `name` ends with `.parent`.
fn is_below(name: &str, parent: &str) -> bool {
    let start = name.len().checked_sub(parent.len() + 1);
    let end = start.and_then(|start| name.get(start..));
    end.and_then(|end| end.strip_prefix('.')).is_some_and(|end| end.eq_ignore_ascii_case(parent))
}

fn own_ip(directory: &Directory) -> Option<IpAddr> {
    directory.member(directory.own()).map(ip)
}

/// Encodes an IP address in hexadecimal, for use as a DNS label.
fn hex(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

fn address_of(hex: &str) -> Option<IpAddr> {
    if !hex.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    match hex.len() {
        8 => Some(Ipv4Addr::from_bits(u32::from_str_radix(hex, 16).ok()?).into()),
        32 => Some(Ipv6Addr::from_bits(u128::from_str_radix(hex, 16).ok()?).into()),
        _ => None,
    }
}
