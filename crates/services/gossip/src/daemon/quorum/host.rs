//! The daemon of `ovid gossip serve --voters`, which exchanges messages with the voter in its process.

use ovid_agent::health::Vitals;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, Mistake, NoMessage, Outbox, Row, Setup};

use super::packet::Local;
use crate::daemon::Gossip;

/// Wraps [`Gossip`] to give it messages. Its own message type is public API and must stay `NoMessage`.
pub(crate) struct VotingDaemon {
    pub(crate) daemon: Gossip,
    daemon_out: Outbox<NoMessage>,
}

/// The route to the voter.
pub(crate) const VOTER: &str = "voter";

impl Configure for VotingDaemon {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.need_route(VOTER)?;
        let voters = setup.need_attr("voters")?;
        Ok(Self { daemon: Gossip::with_voters(setup, Some(voters))?, daemon_out: Outbox::default() })
    }
}

impl Agent for VotingDaemon {
    type Msg = Local;

    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        match input.try_map(|_, message| Err::<NoMessage, _>(message)) {
            Ok(input) => self.daemon.handle(now, input, &mut self.daemon_out),
            Err(message) => {
                self.daemon.quorum.on_local(now, message);
                self.daemon.flush(now, &mut self.daemon_out);
            }
        }
        self.daemon_out.drain().for_each(|output| out.push(output.map(|message| match message {})));
        self.daemon.quorum.to_voter.drain(..).for_each(|message| out.send(VOTER, message));
        // The voter would keep the process alive, although nobody can reach it without the daemon.
        if self.halted().is_some() {
            out.stop();
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.daemon.deadline()
    }

    fn halted(&self) -> Option<&str> {
        self.daemon.halted()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.daemon.vitals(vitals);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.daemon.set_process_vitals(vitals);
    }

    fn keeps_rows(&self) -> bool {
        self.daemon.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.daemon.take_rows()
    }
}
