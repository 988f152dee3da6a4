//! The network interfaces of a host, as Netlink and `ioctl` describe them: the loopback interface, and `eth0`
//! if the host has an address of its own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use libc::{AF_INET, AF_INET6, IFF_BROADCAST, IFF_LOOPBACK, IFF_LOWER_UP, IFF_RUNNING, IFF_UP, c_int};

use crate::Host;
use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};

#[derive(Clone)]
pub(crate) struct Interface {
    index: u32,
    pub(crate) name: &'static str,
    pub(crate) address: Ipv4Addr,
    prefix_bits: u8,
    gateway: Option<Ipv4Addr>,
}

pub(crate) struct Route {
    pub(crate) network: Ipv4Addr,
    pub(crate) mask: Ipv4Addr,
    pub(crate) gateway: Option<Ipv4Addr>,
}

pub(super) fn of_host(host: Option<&Host>) -> Vec<Interface> {
    let loopback =
        Interface { index: 1, name: "lo", address: Ipv4Addr::LOCALHOST, prefix_bits: 8, gateway: None };
    let (gateway, prefix_bits) = host.and_then(|host| host.root.as_ref()?.subnet).unzip();
    let own = host.and_then(|host| host.address).map(|address| Interface {
        index: 2,
        name: "eth0",
        address,
        prefix_bits: prefix_bits.unwrap_or(16),
        gateway,
    });
    [loopback].into_iter().chain(own).collect()
}

/// The datagrams that answer a request of `rtnetlink(7)`. `port` is the address of the asking socket.
pub(crate) fn answer_netlink(interfaces: &[Interface], request: &[u8], port: i32) -> Vec<Vec<u8>> {
    let Some(header) = request.first_chunk::<16>() else { return Vec::new() };
    let [kind, flags] = [4, 6].map(|at| u16::from_ne_bytes([header[at], header[at + 1]]));
    let message = |kind: u16, flags: c_int, body: &[u8]| {
        let head =
            [&(16 + body.len() as u32).to_ne_bytes()[..], &kind.to_ne_bytes(), &(flags as u16).to_ne_bytes()];
        [&head.concat(), &header[8..12], &port.to_ne_bytes(), body].concat()
    };
    let error = |errno: c_int| {
        vec![message(libc::NLMSG_ERROR as u16, 0, &[&(-errno).to_ne_bytes()[..], header].concat())]
    };
    let family = request.get(16).map_or(0, |&family| c_int::from(family));
    let bodies: Vec<_> = match kind {
        libc::RTM_GETLINK => interfaces.iter().map(Interface::link).collect(),
        libc::RTM_GETADDR => {
            let v4 = interfaces.iter().map(|it| it.address_entry(it.address.into(), it.prefix_bits));
            let v6 = interfaces[0].address_entry(Ipv6Addr::LOCALHOST.into(), 128);
            v4.chain([v6]).filter(|body| family == 0 || c_int::from(body[0]) == family).collect()
        }
        libc::RTM_GETROUTE => {
            let own = interfaces[1..].iter().filter(|_| family != AF_INET6);
            own.flat_map(|it| it.routes().into_iter().map(|route| it.route_entry(&route))).collect()
        }
        // The other requests for a list have the same remainder.
        _ if kind % 4 == 2 => Vec::new(),
        _ => return error(libc::EPERM),
    };
    // An answer has the type of the request that would create the entry.
    if c_int::from(flags) & libc::NLM_F_DUMP == 0 {
        let is_wanted = |body: &&Vec<u8>| kind != libc::RTM_GETLINK || request.get(20..24) == body.get(4..8);
        return bodies
            .iter()
            .find(is_wanted)
            .map_or_else(|| error(libc::ENODEV), |it| vec![message(kind - 2, 0, it)]);
    }
    let entries: Vec<u8> =
        bodies.iter().flat_map(|body| message(kind - 2, libc::NLM_F_MULTI, body)).collect();
    let done = message(libc::NLMSG_DONE as u16, libc::NLM_F_MULTI, &[0; 4]);
    [entries, done].into_iter().filter(|datagram| !datagram.is_empty()).collect()
}

/// Answers one of the [`REQUESTS`] of `netdevice(7)`, whose argument is at `address`.
pub(crate) fn answer_request(
    interfaces: &[Interface],
    tracee: Tracee,
    request: c_int,
    address: u64,
) -> Result<(), Errno> {
    let inet = |ip: Ipv4Addr| Address::inet((ip, 0).into(), AF_INET).0;
    if request == SIOCGIFCONF {
        let [capacity, buffer] = tracee.read_words(address)?;
        let mut list: Vec<u8> = interfaces
            .iter()
            .flat_map(|it| [it.padded_name(), inet(it.address), vec![0; 8]].concat())
            .collect();
        if buffer != 0 {
            list.truncate(capacity as u32 as usize / IFREQ_BYTES * IFREQ_BYTES);
            tracee.write(buffer, &list)?;
        }
        return tracee.write(address, &(list.len() as u32).to_ne_bytes());
    }
    if request == SIOCGIFNAME {
        let index = tracee.read_u32(address.wrapping_add(16))?;
        let found = interfaces.iter().find(|it| it.index == index).ok_or(Errno(libc::ENODEV))?;
        return tracee.write(address, &found.padded_name());
    }
    let name = tracee.read_string(address)?;
    let found = interfaces.iter().find(|it| it.name.as_bytes() == name).ok_or(Errno(libc::ENODEV))?;
    if request == SIOCETHTOOL {
        let [command] = tracee.read_words(address.wrapping_add(16))?;
        // Like a virtual device, it only tells that its link is up.
        return match tracee.read_u32(command)? {
            ETHTOOL_GLINK => tracee.write(command.wrapping_add(4), &1_u32.to_ne_bytes()),
            _ => Err(Errno::OPNOTSUPP),
        };
    }
    let value = match request {
        SIOCGIFFLAGS => (found.flags() as u16).to_ne_bytes().to_vec(),
        SIOCGIFADDR | SIOCGIFDSTADDR => inet(found.address),
        SIOCGIFBRDADDR => {
            inet(if found.is_loopback() { Ipv4Addr::UNSPECIFIED } else { found.address | !found.mask() })
        }
        SIOCGIFNETMASK => inet(found.mask()),
        SIOCGIFMTU => found.mtu().to_ne_bytes().to_vec(),
        SIOCGIFHWADDR => [&found.kind().to_ne_bytes()[..], &found.hardware_address()].concat(),
        SIOCGIFINDEX => found.index.to_ne_bytes().to_vec(),
        _ => vec![0; 4],
    };
    tracee.write(address.wrapping_add(16), &value)
}

impl Interface {
    pub(crate) fn mask(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(u32::MAX << (32 - self.prefix_bits))
    }

    /// The default route comes first.
    pub(crate) fn routes(&self) -> Vec<Route> {
        let default =
            Route { network: Ipv4Addr::UNSPECIFIED, mask: Ipv4Addr::UNSPECIFIED, gateway: self.gateway };
        let own = Route { network: self.address & self.mask(), mask: self.mask(), gateway: None };
        [default].into_iter().chain(self.gateway.map(|_| own)).collect()
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.index == 1
    }

    /// The files of its folder in /sys.
    pub(super) fn facts(&self) -> [(&'static str, String); 7] {
        let address: Vec<_> = self.hardware_address().iter().map(|byte| format!("{byte:02x}")).collect();
        [
            ("address", address.join(":")),
            ("carrier", "1".to_owned()),
            ("flags", format!("{:#x}", self.flags() & !(IFF_RUNNING | IFF_LOWER_UP))),
            ("ifindex", self.index.to_string()),
            ("mtu", self.mtu().to_string()),
            ("operstate", "up".to_owned()),
            ("type", self.kind().to_string()),
        ]
    }

    fn flags(&self) -> c_int {
        IFF_UP | IFF_RUNNING | IFF_LOWER_UP | if self.is_loopback() { IFF_LOOPBACK } else { IFF_BROADCAST }
    }

    fn kind(&self) -> u16 {
        if self.is_loopback() { libc::ARPHRD_LOOPBACK } else { libc::ARPHRD_ETHER }
    }

    fn mtu(&self) -> u32 {
        if self.is_loopback() { 65_536 } else { 1500 }
    }

    /// Programs derive the identity of a node from it, so it differs between hosts.
    fn hardware_address(&self) -> Vec<u8> {
        if self.is_loopback() { vec![0; 6] } else { [&[2, 0][..], &self.address.octets()].concat() }
    }

    fn padded_name(&self) -> Vec<u8> {
        format!("{:\0<16}", self.name).into_bytes()
    }

    /// An `ifinfomsg` with its attributes.
    fn link(&self) -> Vec<u8> {
        const OPERATING: u8 = 6;
        let head =
            [u32::from(self.kind()) << 16, self.index, self.flags() as u32, 0].map(u32::to_ne_bytes).concat();
        let attributes = [
            attribute(libc::IFLA_IFNAME, format!("{}\0", self.name).as_bytes()),
            attribute(libc::IFLA_MTU, &self.mtu().to_ne_bytes()),
            attribute(libc::IFLA_TXQLEN, &1000_u32.to_ne_bytes()),
            attribute(libc::IFLA_OPERSTATE, &[OPERATING]),
            attribute(libc::IFLA_ADDRESS, &self.hardware_address()),
        ];
        [head, attributes.concat()].concat()
    }

    /// An `ifaddrmsg` with its attributes.
    fn address_entry(&self, address: IpAddr, prefix_bits: u8) -> Vec<u8> {
        let (family, octets) = match address {
            IpAddr::V4(ip) => (AF_INET, ip.octets().to_vec()),
            IpAddr::V6(ip) => (AF_INET6, ip.octets().to_vec()),
        };
        let scope = if self.is_loopback() { libc::RT_SCOPE_HOST } else { libc::RT_SCOPE_UNIVERSE };
        let mut body =
            [[family as u8, prefix_bits, libc::IFA_F_PERMANENT as u8, scope], self.index.to_ne_bytes()]
                .concat();
        body.extend(attribute(libc::IFA_ADDRESS, &octets));
        if address.is_ipv4() {
            body.extend(attribute(libc::IFA_LOCAL, &octets));
            if !self.is_loopback() {
                body.extend(attribute(libc::IFA_BROADCAST, &(self.address | !self.mask()).octets()));
            }
            body.extend(attribute(libc::IFA_LABEL, format!("{}\0", self.name).as_bytes()));
        }
        body
    }

    /// An `rtmsg` with its attributes.
    fn route_entry(&self, route: &Route) -> Vec<u8> {
        let prefix_bits = route.mask.to_bits().count_ones() as u8;
        let origin = if prefix_bits == 0 { libc::RTPROT_BOOT } else { libc::RTPROT_KERNEL };
        let scope = if route.gateway.is_some() { libc::RT_SCOPE_UNIVERSE } else { libc::RT_SCOPE_LINK };
        let mut body =
            vec![AF_INET as u8, prefix_bits, 0, 0, libc::RT_TABLE_MAIN, origin, scope, libc::RTN_UNICAST];
        body.extend([0; 4]);
        if prefix_bits > 0 {
            body.extend(attribute(libc::RTA_DST, &route.network.octets()));
        }
        body.extend(attribute(libc::RTA_OIF, &self.index.to_ne_bytes()));
        body.extend(match route.gateway {
            Some(gateway) => attribute(libc::RTA_GATEWAY, &gateway.octets()),
            None => attribute(libc::RTA_PREFSRC, &self.address.octets()),
        });
        body
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// The last three ask for the metric, the length of the queue and the hardware's resources.
#[rustfmt::skip]
pub(crate) const REQUESTS: [c_int; 14] = [
    SIOCGIFNAME, SIOCGIFCONF, SIOCGIFFLAGS, SIOCGIFADDR, SIOCGIFDSTADDR, SIOCGIFBRDADDR, SIOCGIFNETMASK,
    SIOCGIFMTU, SIOCGIFHWADDR, SIOCGIFINDEX, SIOCETHTOOL, 0x891d, 0x8942, 0x8970,
];
const SIOCGIFNAME: c_int = 0x8910;
const SIOCGIFCONF: c_int = 0x8912;
const SIOCGIFFLAGS: c_int = 0x8913;
const SIOCGIFADDR: c_int = 0x8915;
const SIOCGIFDSTADDR: c_int = 0x8917;
const SIOCGIFBRDADDR: c_int = 0x8919;
const SIOCGIFNETMASK: c_int = 0x891b;
const SIOCGIFMTU: c_int = 0x8921;
const SIOCGIFHWADDR: c_int = 0x8927;
const SIOCGIFINDEX: c_int = 0x8933;
const SIOCETHTOOL: c_int = 0x8946;
const ETHTOOL_GLINK: u32 = 0xa;
const IFREQ_BYTES: usize = 40;
