//! Broadcasts along a tree (Plumtree): each member delivers each message once and in order, with few
//! redundant transmissions.
//!
//! ```console
//! $ cargo run --example plumcast 127.0.0.1:7000
//! $ cargo run --example plumcast 127.0.0.1:7001 127.0.0.1:7000     # in a second terminal; then type
//! ```

use ovid::member::{Application, Member, MemberEvent, MemberSettings, RunningApplication};
use ovid::time::Time;

#[derive(Debug, Default)]
struct Plumcast {
    received: Vec<String>,
    shown: usize,
}

impl Application for Plumcast {
    fn on_event(&mut self, _: Time, event: MemberEvent, _: &mut Member) {
        if let MemberEvent::Broadcast { from, bytes } = event {
            self.received.push(format!("{from}: {}", String::from_utf8_lossy(&bytes)));
        }
    }

    fn on_line(&mut self, now: Time, line: &str, member: &mut Member) -> String {
        match member.broadcast(now, line.to_owned()) {
            Ok(()) => "sent".to_owned(),
            Err(error) => format!("not sent: {error}"),
        }
    }

    fn next_line(&mut self) -> Option<String> {
        let line = self.received.get(self.shown).cloned()?;
        self.shown += 1;
        Some(line)
    }
}

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let at = arguments.next().unwrap_or_else(|| "127.0.0.1:0".to_owned());
    let settings =
        arguments.try_fold(MemberSettings::listen(&at)?, |settings, contact| settings.join(&contact))?;
    let plumcast = RunningApplication::start(Plumcast::default(), settings, |line| println!("{line}"))?;
    for line in std::io::stdin().lines() {
        println!("{}", plumcast.line(line?)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid::agent::{Peer, Session};
    use ovid::member::Participant;
    use ovid::sim::{Carrier, Settings, World};
    use ovid::time::Calendar;

    use super::*;

    #[test]
    fn broadcasts_arrive_once_and_in_order_in_the_simulated_world() {
        let mut world = World::new(Settings::new(1, Carrier::Stream));
        for number in 0..50 {
            let at = |peer| format!("{}:7000", world.address(Peer(peer)));
            let settings = MemberSettings::listen(&at(number)).expect("valid").join(&at(0)).expect("valid");
            let seed = world.seed_for(Peer(number));
            world.add(Participant::new(Plumcast::default(), settings, seed, Calendar::default()));
        }
        world.run_until(Time::ZERO + Duration::from_secs(30));
        for text in ["one", "two", "three"] {
            world.command(Peer(7), Session(0), text);
        }
        world.run_until(Time::ZERO + Duration::from_secs(35));
        let expected = ["one", "two", "three"].map(|text| format!("{}:7000: {text}", world.address(Peer(7))));
        for peer in world.peers().filter(|peer| *peer != Peer(7)) {
            assert_eq!(world.agent(peer).expect("alive").application().received, expected, "agent {peer}");
        }
    }
}
