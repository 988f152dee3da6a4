//! Parses the run that a URL describes. In `/paxos?servers=3&seed=1&steps=5&edits=12:drop,17:200`, message 12
//! is dropped and message 17 is delayed by 200 ms. Omitted parameters take their values from the command
//! line.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use ovid_agent::HttpRequest;
use ovid_sim::stepping::Edit;
use ovid_sim::{Carrier, FailureModel, Fault, Plan, Scenario, parse_faults, validate};

/// The size limits of a run. Larger runs are slow, and impractical to step through.
const SERVERS_MAX: u32 = 50;
const STEPS_MAX: u64 = 200;
/// The longest delay that the user may choose. It equals the longest delay that the simulator's own faults
/// cause (see `Severity`). Services rely on this bound: some declare a server dead after a few seconds of
/// silence.
pub(super) const DELAY_MS_MAX: u64 = 1_000;

/// Applies the request's parameters to the default plan.
pub(super) fn plan(scenario: &dyn Scenario, base: &Plan, request: &HttpRequest) -> anyhow::Result<Plan> {
    let mut plan = base.clone();
    set(&mut plan.servers, request, "servers")?;
    set(&mut plan.seed, request, "seed")?;
    set(&mut plan.steps, request, "steps")?;
    set(&mut plan.wire, request, "wire")?;
    if let Some(name) = request.param("carrier") {
        let known = [Carrier::Stream, Carrier::Datagram].into_iter().find(|carrier| carrier.name() == name);
        plan.carrier =
            known.with_context(|| format!("carrier: expected stream or datagram, found {name:?}"))?;
    }
    if let Some(name) = request.param("failure-model") {
        let known = [FailureModel::Rst, FailureModel::Send].into_iter().find(|model| model.name() == name);
        plan.failure_model =
            known.with_context(|| format!("failure-model: expected rst or send, found {name:?}"))?;
    }
    if let Some(list) = request.param("faults") {
        plan.faults = parse_faults(&list, &scenario.faults(plan.carrier))?;
    }
    check_size(&plan)?;
    validate(scenario, &plan)?;
    Ok(plan)
}

fn set<T: FromStr>(field: &mut T, request: &HttpRequest, name: &str) -> anyhow::Result<()> {
    if let Some(text) = request.param(name) {
        *field = text.parse().map_err(|_| anyhow!("{name}: invalid value {text:?}"))?;
    }
    Ok(())
}

/// Rejects runs that are too large for a page.
pub(super) fn check_size(plan: &Plan) -> anyhow::Result<()> {
    let (servers, steps) = (plan.servers, plan.steps);
    ensure!(
        servers <= SERVERS_MAX && steps <= STEPS_MAX,
        "{servers} servers and {steps} steps are too many to step through; use at most {SERVERS_MAX} servers \
         and {STEPS_MAX} steps"
    );
    Ok(())
}

/// The URL parameters that describe `plan`.
pub(super) fn parameters(plan: &Plan) -> Vec<(&'static str, String)> {
    let Plan { servers, seed, faults, steps, carrier, failure_model, wire } = plan;
    vec![
        ("servers", servers.to_string()),
        ("seed", seed.to_string()),
        ("steps", steps.to_string()),
        ("faults", Fault::names(faults)),
        ("carrier", carrier.name().to_owned()),
        ("failure-model", failure_model.name().to_owned()),
        ("wire", wire.to_string()),
    ]
}

/// The kinds of edits (dropping or delaying a message) that the user may make. An edit is allowed only if the
/// service is meant to tolerate that fault, so that every violation points to a bug in the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Permitted {
    pub(super) drops: bool,
    pub(super) delays: bool,
}

impl Permitted {
    pub(super) fn of(scenario: &dyn Scenario, carrier: Carrier) -> Self {
        let faults = scenario.faults(carrier);
        // On a stream, dropping a message breaks the link and delaying one stalls it. With datagrams, the
        // same edits amount to loss and reordering.
        let (drop, delay) = match carrier {
            Carrier::Stream => (Fault::Break, Fault::Stall),
            Carrier::Datagram => (Fault::Loss, Fault::Reorder),
        };
        Self { drops: faults.contains(&drop), delays: faults.contains(&delay) }
    }
}

/// Parses the request's edits, in the order in which the user made them. If a message has several edits, the
/// last one wins.
pub(super) fn edits(request: &HttpRequest, permitted: Permitted) -> anyhow::Result<Vec<(u64, Edit)>> {
    let mut edits: Vec<(u64, Edit)> = Vec::new();
    let list = request.param("edits").unwrap_or_default();
    for entry in list.split(',').filter(|entry| !entry.is_empty()) {
        let (id, fate) =
            entry.split_once(':').context("edits: expected message:drop or message:milliseconds")?;
        let id = id.parse().with_context(|| format!("edits: {id:?} is not a message id"))?;
        let edit = if fate == "drop" {
            ensure!(permitted.drops, "edits: this service does not tolerate message loss");
            Edit::Drop
        } else {
            ensure!(permitted.delays, "edits: this service does not tolerate delayed messages");
            let ms = fate.parse().ok().filter(|ms| (1..=DELAY_MS_MAX).contains(ms));
            let ms =
                ms.with_context(|| format!("edits: expected drop, or 1 to {DELAY_MS_MAX} milliseconds"))?;
            Edit::Delay(Duration::from_millis(ms))
        };
        edits.retain(|(other, _)| *other != id);
        edits.push((id, edit));
    }
    Ok(edits)
}

#[cfg(test)]
mod tests {
    use super::super::tests::scenarios;
    use super::*;

    fn scenario(name: &str) -> Box<dyn Scenario> {
        scenarios().into_iter().find(|scenario| scenario.name() == name).expect("a built-in scenario")
    }

    #[test]
    fn a_url_describes_a_whole_run() {
        let paxos = scenario("paxos");
        let base = paxos.default_plan();
        let other = Plan {
            servers: 3,
            seed: 7,
            faults: [Fault::Loss].into(),
            steps: 9,
            carrier: Carrier::Datagram,
            failure_model: FailureModel::Send,
            wire: true,
        };
        let query: Vec<String> =
            parameters(&other).iter().map(|(name, value)| format!("{name}={value}")).collect();
        let request =
            HttpRequest::new("GET", &format!("/paxos?{}&edits=5:drop,4:10,3:drop,4:20", query.join("&")));
        assert_eq!(plan(&*paxos, &base, &request).expect("a plan"), other);
        let permitted = Permitted::of(&*paxos, other.carrier);
        let expected = [(5, Edit::Drop), (3, Edit::Drop), (4, Edit::Delay(Duration::from_millis(20)))];
        assert_eq!(edits(&request, permitted).expect("edits"), expected);
        assert_eq!(plan(&*paxos, &base, &HttpRequest::new("GET", "/")).expect("a plan"), base);
    }

    #[test]
    fn invalid_urls_are_rejected() {
        let paxos = scenario("paxos");
        let base = paxos.default_plan();
        for query in [
            "servers=0",
            "servers=51",
            "steps=201",
            "steps=-1",
            "seed=x",
            "carrier=pigeon",
            "failure-model=",
            "faults=rain",
            "faults=loss&carrier=stream",
        ] {
            let request = HttpRequest::new("GET", &format!("/paxos?{query}"));
            assert!(plan(&*paxos, &base, &request).is_err(), "{query}");
        }
        let all = Permitted { drops: true, delays: true };
        for query in ["x:drop", "1:drop,-2:drop", "1", "1:0", "1:1001", ":5", "1:lose"] {
            assert!(
                edits(&HttpRequest::new("GET", &format!("/paxos?edits={query}")), all).is_err(),
                "{query}"
            );
        }
    }

    #[test]
    fn edits_are_limited_to_faults_that_the_service_tolerates() {
        let commit = Permitted::of(&*scenario("commit"), Carrier::Stream);
        assert_eq!(commit, Permitted { drops: false, delays: true });
        assert!(edits(&HttpRequest::new("GET", "/commit?edits=3:drop"), commit).is_err());
        assert!(edits(&HttpRequest::new("GET", "/commit?edits=3:5"), commit).is_ok());
    }
}
