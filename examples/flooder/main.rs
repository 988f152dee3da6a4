//! Flooding: each member forwards every new message to all its neighbours.
//!
//! ```console
//! $ cargo run --example flooder 127.0.0.1:7000
//! $ cargo run --example flooder 127.0.0.1:7001 127.0.0.1:7000     # in a second terminal; then type
//! ```

use std::collections::BTreeSet;

use ovid::member::{Application, Member, MemberEvent, MemberSettings, RunningApplication};
use ovid::time::Time;

/// A message is one line with the sender's address, a sequence number and the text.
#[derive(Debug, Default)]
struct Flooder {
    /// The messages that have been forwarded. A long-running program would evict old entries.
    seen: BTreeSet<String>,
    sent: u64,
    lines: Vec<String>,
}

impl Flooder {
    fn pass_on(&mut self, message: String, member: &mut Member) {
        if self.seen.insert(message.clone()) {
            for peer in member.peers() {
                // Ignore errors: a neighbour that has just disconnected gets the message from another member.
                let _ = member.send(peer, message.as_bytes());
            }
            self.lines.push(message);
        }
    }
}

impl Application for Flooder {
    fn on_event(&mut self, _: Time, event: MemberEvent, member: &mut Member) {
        match event {
            MemberEvent::Message { bytes, .. } => {
                self.pass_on(String::from_utf8_lossy(&bytes).into_owned(), member);
            }
            MemberEvent::LinkUp(peer) => self.lines.push(format!("+ {peer}")),
            MemberEvent::LinkDown(peer, why) => self.lines.push(format!("- {peer} {why}")),
            _ => {}
        }
    }

    fn on_line(&mut self, _: Time, line: &str, member: &mut Member) -> String {
        let Some(me) = member.address() else { return "not started yet".to_owned() };
        self.sent += 1;
        self.pass_on(format!("{me} {} {line}", self.sent), member);
        format!("sent to {} neighbours", member.peers().len())
    }

    fn next_line(&mut self) -> Option<String> {
        (!self.lines.is_empty()).then(|| self.lines.remove(0))
    }
}

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let at = arguments.next().unwrap_or_else(|| "127.0.0.1:0".to_owned());
    let settings =
        arguments.try_fold(MemberSettings::listen(&at)?, |settings, contact| settings.join(&contact))?;
    let flooder = RunningApplication::start(Flooder::default(), settings, |line| println!("{line}"))?;
    for line in std::io::stdin().lines() {
        println!("{}", flooder.line(line?)?);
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
    fn a_message_reaches_everyone_in_the_simulated_world() {
        let mut world = World::new(Settings::new(1, Carrier::Stream));
        for number in 0..50 {
            let at = |peer| format!("{}:7000", world.address(Peer(peer)));
            let settings = MemberSettings::listen(&at(number)).expect("valid").join(&at(0)).expect("valid");
            let seed = world.seed_for(Peer(number));
            world.add(Participant::new(Flooder::default(), settings, seed, Calendar::default()));
        }
        world.run_until(Time::ZERO + Duration::from_secs(30));
        world.command(Peer(7), Session(0), "hello");
        world.run_until(Time::ZERO + Duration::from_secs(32));
        let seen = |peer| world.agent(peer).map(|agent| agent.application().seen.len());
        assert!(world.peers().all(|peer| seen(peer) == Some(1)));
    }
}
