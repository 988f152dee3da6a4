//! `ovid sim NAME --serve`: a local web page for stepping through a run and dropping or delaying its
//! messages.
//!
//! The server is stateless: each URL describes a whole run ([`request`]).

mod page;
mod request;

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;

use anyhow::ensure;
use clap::Args;
use ovid_server::pages;
use ovid_sim::{Carrier, Fault, Plan, Scenario, validate};

use super::{SimArgs, batch, find};

#[derive(Debug, Args)]
#[command(next_help_heading = "Stepping through a run")]
pub(super) struct ServeArgs {
    /// Serve a web page for stepping through a run, inspecting each server's state, and dropping or delaying
    /// messages. Defaults to few servers, few steps and no faults. The address must be on loopback [default:
    /// 127.0.0.1:8040, or a free port if that is in use].
    #[arg(
        long,
        value_name = "ADDRESS",
        num_args = 0..=1,
        default_missing_value = DEFAULT,
        conflicts_with_all = ["runs", "jobs", "trace", "json", "explore", "experiment"]
    )]
    pub(super) serve: Option<SocketAddr>,
}

const DEFAULT: &str = "127.0.0.1:8040";
/// The default number of steps.
const STEPS: u64 = 5;

/// Serves the page until the process is stopped.
pub(super) fn run(
    scenarios: &[Box<dyn Scenario>],
    scenario: &dyn Scenario,
    args: &SimArgs,
    at: SocketAddr,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    ensure!(
        at.ip().is_loopback(),
        "--serve {at}: the page is for this machine only, so the address has to be on loopback, such as \
         {DEFAULT}"
    );
    let plan = page_plan(scenario, args)?;
    request::check_size(&plan)?;
    let mut on_open = |at| {
        writeln!(out, "{}: http://{at}/ serves the page; press Ctrl-C to stop", scenario.name())?;
        out.flush()
    };
    pages::serve(at, at.to_string() == DEFAULT, &mut on_open, &mut |request| {
        batch::without_panic_messages(|| page::answer(scenarios, (scenario, &plan), request))
    })
}

/// The simulation plan to use when the URL has no parameters.
pub fn page_plan(scenario: &dyn Scenario, args: &SimArgs) -> anyhow::Result<Plan> {
    let base = default_page_plan(scenario);
    let given = args.plan(scenario)?;
    let plan = Plan {
        servers: args.servers.unwrap_or(base.servers),
        steps: args.steps.unwrap_or(base.steps),
        carrier: if args.carrier.is_some() { given.carrier } else { base.carrier },
        faults: if args.faults.is_some() { given.faults.clone() } else { base.faults },
        ..given
    };
    validate(scenario, &plan)?;
    Ok(plan)
}

/// The default plan: few servers, few steps and no random faults. Only the drops and delays that the user
/// chooses disturb the run. The plan uses datagrams if the service tolerates their loss, because a single
/// message can then be dropped without breaking a link.
fn default_page_plan(scenario: &dyn Scenario) -> Plan {
    let default = scenario.default_plan();
    let takes_loss = |carrier: Carrier| scenario.faults(carrier).contains(&Fault::Loss);
    let datagrams = scenario.carriers().contains(&Carrier::Datagram) && takes_loss(Carrier::Datagram);
    let carrier = if datagrams { Carrier::Datagram } else { default.carrier };
    // If a scenario defaults to more than five servers, some of them have special roles, so three would be
    // too few.
    let servers = if default.servers > 5 { 5 } else { default.servers.min(3) };
    Plan { servers, steps: STEPS, faults: BTreeSet::new(), carrier, ..default }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        sim: SimArgs,
    }

    pub(super) fn scenarios() -> Vec<Box<dyn Scenario>> {
        vec![
            Box::new(crate::sim::chatroom::Chatroom),
            Box::new(ovid_labs::commit::sim::CommitScenario),
            Box::new(ovid_sim::flood::FloodScenario),
            Box::new(ovid_labs::paxos::sim::PaxosScenario),
        ]
    }

    fn parse(line: &str) -> Result<SimArgs, clap::Error> {
        Line::try_parse_from(["sim"].into_iter().chain(line.split(' '))).map(|line| line.sim)
    }

    #[test]
    fn options_that_do_not_apply_to_the_page_are_rejected() {
        for option in ["--runs 3", "--jobs 2", "--json", "--trace x", "--explore", "--experiment all"] {
            let error = parse(&format!("paxos --serve {option}")).expect_err(option);
            assert!(error.to_string().contains("cannot be used with"), "{error}");
        }
        let known = scenarios();
        let paxos = find(&known, "paxos").expect("a built-in scenario");
        for (line, why) in
            [("paxos --serve 0.0.0.0:0", "loopback"), ("paxos --serve --steps 9999", "too many")]
        {
            let args = parse(line).expect("a valid command line");
            let at = args.serve.serve.expect("an address");
            let error = run(&known, paxos, &args, at, &mut Vec::new()).expect_err(line);
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn options_change_the_run_of_a_page() {
        let known = scenarios();
        let paxos = find(&known, "paxos").expect("a built-in scenario");
        let line = "paxos --serve --carrier stream --faults crash --steps 7 --servers 4 --seed 9";
        let plan = page_plan(paxos, &parse(line).expect("right")).expect("a valid plan");
        assert_eq!((plan.carrier, plan.steps, plan.servers, plan.seed), (Carrier::Stream, 7, 4, 9));
        assert_eq!(plan.faults, [Fault::Crash].into());
    }
}
