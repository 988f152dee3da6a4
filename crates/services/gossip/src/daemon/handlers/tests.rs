use super::*;
use crate::daemon::coordinate::Coordinate;
use crate::daemon::model::MemberState;

const TOKEN: u64 = 7;

struct Host {
    handlers: Handlers,
    now: Time,
    answers: Vec<(u128, Bytes)>,
}

impl Host {
    fn new(handlers: &[&str]) -> Self {
        let handlers = handlers.iter().map(|handler| handler.parse().expect("a handler")).collect();
        let mut host =
            Self { handlers: Handlers::new(handlers, TOKEN), now: Time::ZERO, answers: Vec::new() };
        let tags = [("role", "db"), ("dc-1", "x y"), ("a.b", "1=2")];
        host.handlers.set_own("m1", &tags.map(|(tag, value)| (tag.to_owned(), value.to_owned())).into());
        host
    }

    /// Advances time until a command starts, for at most `milliseconds`.
    fn command_within(&mut self, milliseconds: u64) -> Option<HostCommand> {
        let until = self.now + Duration::from_millis(milliseconds);
        loop {
            while let Some(output) = self.handlers.next_output() {
                match output {
                    HandlerOutput::Work { token: TOKEN, work: Work::Run(command) } => return Some(command),
                    HandlerOutput::Answer { query, payload } => self.answers.push((query, payload)),
                    other @ HandlerOutput::Work { .. } => panic!("{other:?}"),
                }
            }
            let Some(due) = self.handlers.deadline().filter(|due| *due <= until) else {
                self.now = until;
                return None;
            };
            self.now = due.max(self.now);
            self.handlers.timeout(self.now);
        }
    }

    fn command(&mut self) -> HostCommand {
        self.command_within(10_000).expect("a handler runs")
    }

    fn end(&mut self, status: i32, output: &str) {
        let done = Done::Ran(CommandResult::exited(status, output.to_owned()));
        assert!(self.handlers.computed(self.now, TOKEN, done));
    }

    /// Runs all remaining handlers and returns the command line and input of each.
    fn all_calls(&mut self) -> Vec<(String, String)> {
        let mut calls = Vec::new();
        while let Some(command) = self.command_within(10_000) {
            calls.push((command.words[2].clone(), String::from_utf8(command.input.to_vec()).expect("text")));
            self.end(0, "");
        }
        calls
    }

    fn members(&mut self, change: MemberChange, names: &[&str]) {
        let members: Vec<Member> = names.iter().map(|name| member(name)).collect();
        self.handlers.members(self.now, change, &members);
    }

    fn event(&mut self, name: &str, number: u64, payload: &'static str) {
        self.handlers.event(self.now, &event(name, number, payload));
    }
}

fn event(name: &str, number: u64, payload: &'static str) -> Event {
    Event {
        id: u128::from(number),
        name: name.to_owned(),
        payload: payload.into(),
        number,
        ..Event::default()
    }
}

fn member(name: &str) -> Member {
    let tags = [("role", "web"), ("x", "a\tb")].map(|(tag, value)| (tag.to_owned(), value.to_owned()));
    Member {
        name: name.to_owned(),
        id: 1,
        address: "10.0.0.1:7946".parse().expect("an address"),
        state: MemberState::Alive,
        rack: String::new(),
        tags: tags.into(),
        coordinate: Coordinate::default(),
    }
}

#[test]
fn handlers_get_variables_and_a_line_for_each_member() {
    let mut host = Host::new(&["member-join,member-failed=join.sh $X=1"]);
    host.members(MemberChange::Joined, &["m1", "m2"]);
    let command = host.command();
    assert_eq!(command.words, ["/bin/sh", "-c", "join.sh $X=1"]);
    assert_eq!(command.time_max, None);
    let variables: Vec<String> =
        command.environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(
        variables,
        [
            "SERF_EVENT=member-join",
            "SERF_SELF_NAME=m1",
            "SERF_SELF_ROLE=db",
            "SERF_TAG_A_B=1=2",
            "SERF_TAG_DC_1=x y",
            "SERF_TAG_ROLE=db"
        ]
    );
    let lines = "m1\t10.0.0.1\tweb\trole=web,x=a\\tb\nm2\t10.0.0.1\tweb\trole=web,x=a\\tb\n";
    assert_eq!(command.input, lines);
}

#[test]
fn member_changes_are_coalesced_until_a_quiet_second() {
    let mut host = Host::new(&["member-join=join", "member-failed=fail", "member-update=update"]);
    host.members(MemberChange::Joined, &["a"]);
    assert_eq!(host.command_within(900), None);
    host.members(MemberChange::Joined, &["b"]);
    host.members(MemberChange::Failed, &["c"]);
    assert_eq!(host.command_within(900), None);
    let calls = host.all_calls();
    let names = |calls: &[(String, String)]| -> Vec<String> {
        let names = |input: &str| {
            input.lines().map(|line| line.split('\t').next().unwrap_or("").to_owned()).collect::<String>()
        };
        calls.iter().map(|(line, input)| format!("{line} {}", names(input))).collect()
    };
    assert_eq!(names(&calls), ["join ab", "fail c"]);

    host.members(MemberChange::Failed, &["a"]);
    host.members(MemberChange::Joined, &["a"]);
    assert_eq!(host.all_calls(), [], "the failure and the rejoin cancel out");
    for _ in 0..2 {
        host.members(MemberChange::Updated, &["a"]);
        assert_eq!(names(&host.all_calls()), ["update a"]);
    }
}

#[test]
fn coalescing_ends_after_at_most_three_seconds() {
    let mut host = Host::new(&["cmd"]);
    let mut waited = 0;
    while host.command_within(0).is_none() {
        host.members(MemberChange::Joined, &["a"]);
        host.now = host.now + Duration::from_millis(500);
        host.handlers.timeout(host.now);
        waited += 500;
        assert!(waited <= 3000);
    }
    assert_eq!(waited, 3000);
}

#[test]
fn events_with_one_name_are_coalesced_unless_disabled() {
    let mut host = Host::new(&["user:deploy=deploy", "user=any"]);
    host.event("deploy", 4, "two\n");
    host.event("deploy", 3, "one");
    host.event("other", 5, "");
    assert_eq!(host.command_within(900), None);
    let call = |line: &str, input: &str| (line.to_owned(), input.to_owned());
    assert_eq!(host.all_calls(), [call("deploy", "two\n"), call("any", "two\n"), call("any", "")]);

    for number in [6, 7] {
        host.handlers.event(host.now, &Event { handle_each: true, ..event("each", number, "now") });
    }
    let command = host.command_within(0).expect("the event is not coalesced");
    assert_eq!(command.environment["SERF_USER_EVENT"], "each");
    assert_eq!(command.environment["SERF_USER_LTIME"], "6");
    host.end(0, "");
    assert_eq!(host.all_calls(), [call("any", "now\n")]);
}

#[test]
fn a_flood_of_events_does_not_fill_the_memory() {
    let mut host = Host::new(&["cmd"]);
    for id in 0..100_000 {
        host.handlers.event(host.now, &Event { id, ..event("same", 1, "") });
    }
    assert!(host.handlers.calls.len() <= INVOCATIONS_MAX && host.handlers.dropped > 0);
}

#[test]
fn the_first_handler_with_output_answers_a_query() {
    let mut host = Host::new(&["cmd"]);
    let mut ask = |results: &[(i32, &str)], takes| {
        host.handlers
            .set_handlers(results.iter().map(|_| "query:up=cmd".parse().expect("a handler")).collect());
        let id = u128::from(host.now.as_nanos());
        let (name, payload, from) = ("up".to_owned(), "pay".into(), "m2".to_owned());
        let query = Query { id, name, payload, from, number: 9 };
        host.handlers.query(host.now, &query, host.now + Duration::from_secs(2));
        for (status, output) in results {
            let command = host.command();
            assert_eq!((&*command.input, &*command.environment["SERF_QUERY_NAME"]), (&b"pay\n"[..], "up"));
            assert_eq!(command.environment["SERF_QUERY_LTIME"], "9");
            host.now = host.now + Duration::from_secs(takes);
            host.end(*status, output);
        }
        assert_eq!(host.command_within(1), None);
        let answers: Vec<_> = host.answers.drain(..).inspect(|(to, _)| assert_eq!(*to, id)).collect();
        answers.iter().map(|(_, payload)| String::from_utf8_lossy(payload).into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(ask(&[(0, "yes"), (0, "no")], 0), ["yes"]);
    assert_eq!(ask(&[(0, ""), (1, "failed"), (0, "no")], 0), ["no"]);
    assert_eq!(ask(&[(0, "late")], 3), [""; 0]);
    assert_eq!(ask(&[(0, &"x".repeat(ANSWER_BYTES_MAX))], 1), ["x".repeat(ANSWER_BYTES_MAX)]);
    assert_eq!(ask(&[(0, &"x".repeat(ANSWER_BYTES_MAX + 1))], 1), [""; 0]);
}

#[test]
fn handlers_are_read_as_serf_reads_them() {
    let reads = |text: &str| text.parse::<Handler>();
    let all = [Subject::Members(MemberChange::Reaped), Subject::Event("a=b"), Subject::Query("x")];
    for everything in ["cmd", "*=cmd", "=cmd"] {
        let handler = reads(everything).expect("a handler");
        assert!(all.iter().all(|subject| handler.is_for(*subject)) && handler.command() == "cmd");
    }
    let handler = reads("member-reap,query:x,user:y=cmd --a=b").expect("a handler");
    assert_eq!(all.map(|subject| handler.is_for(subject)), [true, false, true]);
    assert_eq!(handler.command(), "cmd --a=b");
    assert_eq!(reads("user="), Err(HandlerError::NoCommand("user=".to_owned())));
    for wrong in ["FOO=1 cmd", "member-join:x=cmd", "user,=cmd"] {
        let error = reads(wrong).expect_err("no type of event").to_string();
        assert!(error.contains("member-join, member-leave,") && error.contains("put `*=` before"), "{error}");
    }
}

#[test]
fn results_with_other_tokens_are_ignored() {
    let mut host = Host::new(&["cmd"]);
    assert!(!host.handlers.computed(host.now, 8, Done::Matches(true)));
}
