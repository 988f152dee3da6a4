//! Test fixtures.

use std::net::SocketAddr;

use bytes::Bytes;

use super::super::coordinate::Coordinate;
use super::super::model::{Check, Event, Member, MemberState, Service, Status};
use super::Directory;

pub(in crate::daemon) fn member(name: &str) -> Member {
    member_at(name, "10.0.0.1:7946")
}

pub(in crate::daemon) fn member_at(name: &str, address: &str) -> Member {
    Member {
        name: name.to_owned(),
        id: 1,
        address: address.parse::<SocketAddr>().expect("an address"),
        state: MemberState::Alive,
        rack: String::new(),
        tags: [("team".to_owned(), "blue".to_owned())].into(),
        coordinate: Coordinate::default(),
    }
}

/// A member whose network coordinate is `seconds` from the origin.
pub(in crate::daemon) fn member_near(name: &str, address: &str, seconds: f32) -> Member {
    let mut bytes = [0; Coordinate::BYTES];
    bytes[..4].copy_from_slice(&seconds.to_be_bytes());
    Member { coordinate: Coordinate::decode(&bytes).expect("a place"), ..member_at(name, address) }
}

pub(in crate::daemon) fn service(name: &str) -> Service {
    Service { name: name.to_owned(), port: 80, ..Service::default() }
}

pub(in crate::daemon) fn check(service: &str, status: Status) -> Check {
    Check {
        name: "a check".into(),
        status,
        service: service.to_owned(),
        kind: "ttl".into(),
        ..Check::default()
    }
}

pub(in crate::daemon) fn event(id: u128, name: &str) -> Event {
    Event {
        id,
        name: name.to_owned(),
        payload: Bytes::from_static(b"v42"),
        from: "a".into(),
        ..Event::default()
    }
}

/// A directory with three members that each run a service `web`. Its status is passing on `a` and warning on
/// `b`. Member `c` has failed. `a` and `b` also run a service `db`.
pub(in crate::daemon) fn directory() -> Directory {
    let mut directory = Directory::new("a", "dc1");
    for (name, address, seconds) in
        [("a", "10.0.0.1:7946", 0.0), ("b", "10.0.0.2:7946", 0.2), ("c", "10.0.0.3:7946", 0.1)]
    {
        directory.set_member(member_near(name, address, seconds));
        let tags = vec![format!("on-{name}"), "v1".to_owned()];
        directory.set_service(name, "web-1", Some(Service { tags, ..service("web") }));
    }
    directory.set_member(Member { state: MemberState::Failed, ..member_near("c", "10.0.0.3:7946", 0.1) });
    directory.set_check("a", "service:web-1", Some(check("web-1", Status::Passing)));
    directory.set_check("b", "service:web-1", Some(check("web-1", Status::Warning)));
    for (member, address) in [("a", "192.168.0.7"), ("b", "2001:db8::7")] {
        directory.set_service(member, "db", Some(Service { address: address.to_owned(), ..service("db") }));
    }
    directory
}
