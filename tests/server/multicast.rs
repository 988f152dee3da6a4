//! Tests multicast groups between agents. Everything stays on the loopback interface.

use std::net::{IpAddr, SocketAddr};

use ovid::agent::{
    Agent, Carries, Configure, Input, Mistake, NetworkEvent, NetworkRequest, NoMessage, Outbox, PortId,
    Registry, Setup,
};
use ovid::time::Time;

use crate::server::agent_box::AgentBox;
use crate::support::{free_ports, has_ipv6};

/// A member of a multicast group. It sends its session's lines to the group, and prints the datagrams that it
/// receives.
struct Member {
    at: SocketAddr,
    group: IpAddr,
    interface: u32,
}

impl Configure for Member {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (at, group) = (setup.need_attr("at")?, setup.need_attr("group")?);
        Ok(Self { at, group, interface: setup.need_attr("interface")? })
    }
}

impl Agent for Member {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let port = PortId(1);
        match input {
            // The result of a command is printed to the sessions.
            Input::Commands { mut commands } => {
                while let Some(line) = commands.take() {
                    out.outside(if line == b"join" {
                        let carries =
                            Carries::Multicast { group: self.group, interface: self.interface, ttl: 1 };
                        NetworkRequest::Listen { port, at: self.at, carries }
                    } else {
                        let (to, bytes) = (SocketAddr::new(self.group, self.at.port()), line.to_vec().into());
                        NetworkRequest::Datagram { port, to, bytes }
                    });
                }
            }
            Input::Outside(NetworkEvent::Listening { .. }) => out.say("joined"),
            Input::Outside(NetworkEvent::NotListening { why, .. }) => out.say(why.to_owned()),
            Input::Outside(NetworkEvent::Datagram { bytes, .. }) => out.say(bytes.to_vec()),
            _ => {}
        }
    }
}

/// A box with `Member` agents, each with its own address and multicast group.
fn members(members: &[(&str, String, &str)]) -> AgentBox {
    let interface =
        std::fs::read_to_string("/sys/class/net/lo/ifindex").expect("there is a loopback interface");
    let attrs: Vec<String> = members
        .iter()
        .map(|(_, at, group)| format!(r#"{{"at": "{at}", "group": "{group}", "interface": {interface}}}"#))
        .collect();
    let agents: Vec<(&str, &str, &str)> =
        members.iter().zip(&attrs).map(|((name, ..), attrs)| (*name, "member", &**attrs)).collect();
    AgentBox::start(&agents, Registry::builtin().with::<Member>("member"), None)
}

#[test]
fn all_members_of_a_group_on_one_machine_get_its_datagrams() {
    let port = free_ports(1).0;
    let [group, other_group] = ["239.255.77.1", "239.255.77.2"];
    let [at, other_at] = [group, other_group].map(|group| format!("{group}:{port}"));
    let agents = members(&[("one", at.clone(), group), ("two", at, group), ("other", other_at, other_group)]);
    let mut sessions = ["one", "two", "other"].map(|agent| agents.session(agent));
    for session in &mut sessions {
        assert_eq!(session.ask("join"), "joined");
    }
    let [one, two, other] = &mut sessions;
    // The sender gets its own datagrams, too.
    one.send("hello");
    assert_eq!([one.answer(), two.answer()], ["hello", "hello"]);
    other.send("apart");
    assert_eq!(other.answer(), "apart");
    one.send("again");
    assert_eq!([one.answer(), two.answer()], ["again", "again"]);
}

#[test]
fn groups_of_ipv6_can_be_joined() {
    if has_ipv6() {
        let agents = members(&[("one", "[ff11::77:1]:0".to_owned(), "ff11::77:1")]);
        assert_eq!(agents.session("one").ask("join"), "joined");
    }
}

#[test]
fn an_invalid_group_is_rejected_with_the_reason() {
    for (at, group, expected) in [
        ("0.0.0.0:0", "10.1.2.3", "10.1.2.3 is not a multicast address"),
        ("[::]:0", "239.1.2.3", "different IP versions"),
        ("127.0.0.1:0", "239.1.2.3", "has to listen at 0.0.0.0"),
    ] {
        let agents = members(&[("one", at.to_owned(), group)]);
        let answer = agents.session("one").ask("join");
        assert!(answer.contains(expected), "{answer}");
    }
}
