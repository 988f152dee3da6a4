//! Runs the simulation that a request describes, and renders its page.

use ovid_agent::sorted::SortedMap;
use ovid_agent::{HttpRequest, HttpResponse};
use ovid_sim::stepping::{EVENTS_MAX, Edit, SteppedRun, step_through};
use ovid_sim::{Carrier, Plan, Scenario};
use ovid_trace::page::steps::{self, Verdict};
use ovid_trace::page::write_steps;
use ovid_trace::{History, Trace};

use super::request::{self, DELAY_MS_MAX, Permitted};
use super::{default_page_plan, find};

/// Builds the response to a request. `/` serves the scenario and plan from the command line, and `/<name>`
/// serves the scenario of that name.
pub(super) fn answer(
    scenarios: &[Box<dyn Scenario>],
    (scenario, plan): (&dyn Scenario, &Plan),
    request: &HttpRequest,
) -> HttpResponse {
    if request.method != "GET" {
        return HttpResponse::error(405, "this page is read-only").with_header("allow", "GET, HEAD");
    }
    let name = request.path.trim_start_matches('/');
    let page = if name.is_empty() || name == scenario.name() {
        page(scenario, plan, request)
    } else {
        match find(scenarios, name) {
            Ok(other) => page(other, &default_page_plan(other), request),
            Err(error) => return HttpResponse::text(error.to_string()).with_status(404),
        }
    };
    match page {
        Ok(page) => HttpResponse::new("text/html; charset=utf-8", page)
            .with_header("content-security-policy", "frame-ancestors 'none'"),
        Err(error) => HttpResponse::text(format!("{error:#}")).with_status(400),
    }
    .with_header("cache-control", "no-store")
    .with_header("referrer-policy", "no-referrer")
    .with_header("x-content-type-options", "nosniff")
}

fn page(scenario: &dyn Scenario, base: &Plan, request: &HttpRequest) -> anyhow::Result<Vec<u8>> {
    let plan = request::plan(scenario, base, request)?;
    let permitted = Permitted::of(scenario, plan.carrier);
    let edits = request::edits(request, permitted)?;
    let mut run = step_through(scenario, &plan, &edits.iter().copied().collect());
    let events = run.events.len();
    run.events.truncate(EVENTS_MAX);
    let mut steps = steps_of(scenario, &plan, &edits, permitted, &run);
    if events > EVENTS_MAX {
        steps.remarks.insert(
            0,
            format!(
                "The run is too long for this page, which shows the first {EVENTS_MAX} of its {events} \
                 events. Use fewer steps or servers."
            ),
        );
    }
    let mut page = Vec::new();
    let history = History::of(Trace::new(run.events));
    write_steps(&history, &format!("{}, seed {}", scenario.name(), plan.seed), &steps, &mut page)?;
    Ok(page)
}

fn steps_of(
    scenario: &dyn Scenario,
    plan: &Plan,
    edits: &[(u64, Edit)],
    permitted: Permitted,
    run: &SteppedRun,
) -> steps::Steps {
    let is_known = |event: usize| event < run.events.len();
    let mut words = Interner::default();
    let recorded = run.steps.as_ref();
    let states = recorded.map_or(&[][..], |steps| &steps.states).iter();
    let states = states.filter(|change| is_known(change.event)).map(|change| {
        let rows = change.state.iter().map(|(name, value)| (words.number(name), words.number(value)));
        steps::State { event: change.event, server: change.server.clone(), rows: rows.collect() }
    });
    let states = states.collect();
    let edits = edits.iter().map(|&(id, edit)| steps::Edit {
        id,
        delay_ms: match edit {
            Edit::Drop => None,
            Edit::Delay(delay) => Some(u64::try_from(delay.as_millis()).expect("at most a second")),
        },
        had_effect: recorded.is_some_and(|steps| steps.edited.contains(&id)),
    });
    steps::Steps {
        scenario: scenario.name().to_owned(),
        plan: request::parameters(plan),
        edits: edits.collect(),
        inputs: recorded
            .map_or(&[][..], |steps| &steps.inputs)
            .iter()
            .copied()
            .filter(|&event| is_known(event))
            .collect(),
        words: words.list,
        states,
        messages: recorded.map_or_default(|steps| steps.messages.clone()),
        can_drop: permitted.drops,
        delay_ms_max: if permitted.delays { DELAY_MS_MAX } else { 0 },
        remarks: remarks(plan, permitted, run),
        verdict: verdict(run),
    }
}

/// A string interner.
#[derive(Default)]
struct Interner {
    list: Vec<String>,
    numbers: SortedMap<String, usize>,
}

impl Interner {
    fn number(&mut self, word: &str) -> usize {
        if let Some(&number) = self.numbers.get(word) {
            return number;
        }
        let number = self.list.len();
        self.list.push(word.to_owned());
        self.numbers.insert(word.to_owned(), number);
        number
    }
}

/// Notes for the user on how edits (dropping or delaying a message) behave in this run.
fn remarks(plan: &Plan, permitted: Permitted, run: &SteppedRun) -> Vec<String> {
    let mut remarks = Vec::new();
    let Some(steps) = &run.steps else {
        return vec![
            "This scenario runs whole servers, which exchange bytes. Their states are not shown, and \
             individual messages cannot be dropped or delayed."
                .to_owned(),
        ];
    };
    if steps.messages.is_empty() {
        remarks.push(
            "The servers of this scenario open their own connections, whose messages cannot be dropped or \
             delayed."
                .to_owned(),
        );
    } else if plan.carrier == Carrier::Stream {
        remarks.push(
            match permitted {
                Permitted { drops: true, .. } => {
                    "Links are reliable while they are up. Dropping a message therefore breaks its link \
                     when the message would have arrived, and everything in flight on that link is lost. \
                     Delaying a message also delays the ones after it."
                }
                Permitted { drops: false, .. } => {
                    "This service assumes reliable links, so messages can only be delayed. Delaying a \
                     message also delays the ones after it on the same link."
                }
            }
            .to_owned(),
        );
    }
    remarks
}

fn verdict(run: &SteppedRun) -> Verdict {
    let Some(violation) = &run.outcome.violation else {
        return Verdict { look: "good", text: "No violations in this run.".to_owned() };
    };
    if violation.is_undecided() {
        return Verdict {
            look: "warn",
            text: format!("The run could not be fully checked: {}", violation.what),
        };
    }
    Verdict { look: "bad", text: format!("Violation: {}: {}", violation.checker, violation.what) }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::tests::scenarios;
    use super::*;

    /// Requests `target` as if from `ovid sim paxos --serve`.
    fn get(target: &str) -> HttpResponse {
        let known = scenarios();
        let paxos = find(&known, "paxos").expect("a built-in scenario");
        answer(&known, (paxos, &default_page_plan(paxos)), &HttpRequest::new("GET", target))
    }

    /// Extracts the JSON data embedded in a page.
    fn data(response: &HttpResponse) -> Value {
        let page = std::str::from_utf8(&response.body).expect("text");
        assert_eq!(response.status, 200, "{page}");
        let data =
            page.split_once("id=\"trace\">").expect("data").1.split_once("</script>").expect("its end").0;
        serde_json::from_str(data).expect("JSON")
    }

    #[test]
    fn each_url_serves_the_page_of_its_run() {
        let base = data(&get("/"));
        assert_eq!(base["servers"].as_array().map(Vec::len), Some(3));
        assert_eq!(base["steps"]["verdict"]["look"], "good");
        assert_eq!(data(&get("/paxos?seed=1")), base);
        assert_ne!(data(&get("/paxos?seed=2"))["at"], base["at"]);
        assert_eq!(data(&get("/commit"))["steps"]["can_drop"], false);

        let message = base["steps"]["messages"][4].as_u64().expect("an id");
        let edited = data(&get(&format!("/paxos?edits={message}:drop,9999999:20")));
        let effects: Vec<_> = edited["steps"]["edits"].as_array().expect("edits").iter().collect();
        assert_eq!((&effects[0]["had_effect"], &effects[1]["had_effect"]), (&true.into(), &false.into()));
        assert_eq!(effects[1]["delay_ms"], 20);
    }

    #[test]
    fn a_page_without_states_says_why() {
        let servers = data(&get("/chatroom"));
        assert_eq!(servers["steps"]["states"].as_array().map(Vec::len), Some(0));
        assert!(servers["steps"]["remarks"][0].as_str().expect("a remark").contains("whole servers"));
    }

    #[test]
    fn a_long_run_is_truncated_and_the_page_says_so() {
        let long = data(&get("/flood?servers=50&steps=200"));
        assert_eq!(long["at"].as_array().map(Vec::len), Some(EVENTS_MAX));
        assert!(long["steps"]["remarks"][0].as_str().expect("a remark").contains("too long"));
    }

    #[test]
    fn errors_in_a_url_are_explained() {
        for (target, status, why) in [
            ("/nothing", 404, "unknown scenario"),
            ("/paxos?servers=99", 400, "too many to step through"),
            ("/paxos?edits=x", 400, "expected message:drop"),
            ("/commit?edits=3:drop", 400, "does not tolerate message loss"),
        ] {
            let response = get(target);
            let text = String::from_utf8_lossy(&response.body).into_owned();
            assert!(response.status == status && text.contains(why), "{target}: {} {text}", response.status);
        }
        let known = scenarios();
        let plan = default_page_plan(&*known[0]);
        let post = answer(&known, (&*known[0], &plan), &HttpRequest::new("POST", "/"));
        assert_eq!(post.status, 405);
    }
}
