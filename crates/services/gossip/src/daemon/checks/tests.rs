mod thresholds;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ovid_agent::{
    CommandExit, CommandResult, Done, Fetch, Framing, HttpResponse, NetworkEvent, Opening, ServerCertificate,
    Stream, Why,
};

use super::*;
use crate::daemon::model::{Probe, Tls};

const TOKENS: Range<u64> = 1_000_000..2_000_000;

impl Checks {
    /// The latest local results. Their outputs may be newer than the announced outputs.
    fn results(&self) -> impl Iterator<Item = &Check> {
        self.checks.values().map(|entry| &entry.check)
    }
}

/// The checks, their announcements, and the clock.
struct Host {
    checks: Checks,
    now: Time,
    /// The announcements so far: check id, status and output.
    announced: Vec<(String, Option<(Status, String)>)>,
    commands: Vec<Command>,
    works: Vec<(u64, Work)>,
    requests: Vec<NetworkRequest>,
    conns: u64,
}

impl Host {
    fn new() -> Self {
        let (announced, commands, works, requests) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let checks = Checks::new(TOKENS, Rng::new(1));
        Self { checks, now: Time::from_nanos(5), announced, commands, works, requests, conns: 0 }
    }

    fn with(definition: CheckDefinition) -> Self {
        let mut host = Self::new();
        host.register(definition).expect("valid");
        host.announced.clear();
        host
    }

    fn register(&mut self, definition: CheckDefinition) -> Result<(), CheckError> {
        let result = self.checks.register(self.now, definition);
        self.take();
        result
    }

    fn take(&mut self) {
        while let Some(output) = self.checks.next_output() {
            match output {
                CheckOutput::Work { token, work } => self.works.push((token, work)),
                CheckOutput::Network(request) => self.requests.push(request),
                CheckOutput::Changed { id, check } => {
                    self.announced.push((id, check.map(|check| (check.status, check.output))));
                }
                CheckOutput::Command(command) => self.commands.push(command),
            }
        }
    }

    fn wait(&mut self, seconds: u64) {
        self.take();
        let until = self.now + Duration::from_secs(seconds);
        while let Some(due) = self.checks.deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            self.checks.timeout(self.now);
            self.take();
        }
        self.now = until;
    }

    /// Advances time until the next run starts.
    fn begin_run(&mut self) {
        self.take();
        while self.works.is_empty() && self.requests.is_empty() {
            self.now = self.checks.deadline().expect("there is a check").max(self.now);
            self.checks.timeout(self.now);
            self.take();
        }
    }

    /// The latest output of the host's only check, whether or not it has been announced.
    fn output(&self) -> String {
        self.checks.results().next().expect("one").output.clone()
    }

    /// The last announced status and output.
    fn state(&self) -> (Status, &str) {
        let (_, check) = self.announced.last().expect("something has changed");
        let (status, output) = check.as_ref().expect("it is registered");
        (*status, output)
    }

    /// Completes the running command.
    fn end_command(&mut self, exit: CommandExit, output: &str) {
        let (token, _) = self.works.pop().expect("a command runs");
        let result = CommandResult { exit, ..CommandResult::exited(0, output.to_owned()) };
        assert!(self.checks.computed(self.now, token, &Done::Ran(result)));
        self.take();
    }

    fn network(&mut self, event: &NetworkEvent<'_>) -> bool {
        let is_own = self.checks.network(self.now, event);
        self.take();
        is_own
    }

    /// Accepts the requested connection. Returns its id and address.
    fn open(&mut self) -> (Conn, SocketAddr) {
        let Some(NetworkRequest::Connect { token, to, stream }) = self.requests.pop() else {
            panic!("no connection")
        };
        assert_eq!(stream, Stream { framing: Framing::Raw, tls: false });
        self.conns += 1;
        let conn = Conn(self.conns);
        assert!(self.network(&NetworkEvent::Opened { conn, by: Opening::Dialled(token), peer: to }));
        (conn, to)
    }

    /// The HTTP request in flight.
    fn sent(&self) -> &Fetch {
        match self.works.last() {
            Some((_, Work::Fetch(request))) => request,
            other => panic!("no request: {other:?}"),
        }
    }

    /// Completes the HTTP request in flight.
    fn answer(&mut self, done: &Done) {
        let (token, _) = self.works.pop().expect("a request is in flight");
        assert!(self.checks.computed(self.now, token, done));
        self.take();
    }
}

fn check(probe: Probe) -> CheckDefinition {
    let (id, name, service) = ("service:web".to_owned(), "web".to_owned(), "web".to_owned());
    let (notes, status, deregister_after) = (String::new(), Status::Critical, None);
    CheckDefinition {
        id,
        name,
        notes,
        service,
        status,
        probe,
        deregister_after,
        thresholds: None,
        alias: None,
    }
}

fn script(interval: u64) -> CheckDefinition {
    let command = vec!["check_web".to_owned(), "--fast".to_owned()];
    let (interval, timeout) = (Duration::from_secs(interval), Duration::from_secs(3));
    check(Probe::Script { command, interval, timeout })
}

fn ttl(seconds: u64) -> CheckDefinition {
    check(Probe::Ttl { ttl: Duration::from_secs(seconds) })
}

fn http(url: &str) -> CheckDefinition {
    let headers = BTreeMap::from([("X-Token".to_owned(), vec!["a".to_owned(), "b".to_owned()])]);
    let (url, method, body) = (url.to_owned(), String::new(), String::new());
    let (interval, timeout) = (Duration::from_secs(10), Duration::from_secs(2));
    let (tls, no_redirects) = (Tls::default(), false);
    check(Probe::Http { url, method, headers, body, interval, timeout, tls, no_redirects })
}

#[test]
fn script_exit_codes_map_to_statuses() {
    let mut host = Host::with(script(10));
    let cases = [
        (CommandExit::Status(0), "fine\n", Status::Passing, "fine"),
        (CommandExit::Status(1), "slow", Status::Warning, "slow"),
        (CommandExit::Status(2), "down", Status::Critical, "down"),
        (CommandExit::Status(0), "", Status::Passing, ""),
        (CommandExit::TimedOut, "still trying", Status::Critical, "timed out\nstill trying"),
    ];
    for (exit, output, status, shown) in cases {
        host.wait(10);
        let [(_, Work::Run(command))] = &host.works[..] else { panic!("{:?}", host.works) };
        assert_eq!(command.words, ["check_web", "--fast"]);
        assert_eq!(command.time_max, Some(Duration::from_secs(3)));
        host.end_command(exit, output);
        assert_eq!(host.state(), (status, shown));
    }
}

#[test]
fn first_runs_are_spread_over_the_interval_and_runs_of_a_check_never_overlap() {
    let mut host = Host::new();
    for number in 0..100 {
        host.register(CheckDefinition { id: number.to_string(), ..script(100) }).expect("valid");
    }
    let mut counts = Vec::new();
    for _ in 0..4 {
        host.wait(25);
        counts.push(host.works.len());
    }
    assert_eq!(counts[3], 100, "each has started within its interval");
    assert!((10..40).contains(&counts[0]) && (30..70).contains(&counts[1]), "{counts:?}");
    host.wait(10);
    assert_eq!(host.works.len(), 100, "none has ended");
}

#[test]
fn a_command_that_never_completes_is_critical() {
    let mut host = Host::with(CheckDefinition { status: Status::Passing, ..script(10) });
    host.wait(10);
    let (late, _) = host.works.pop().expect("a command runs");
    host.wait(20);
    assert_eq!(host.state(), (Status::Critical, "the daemon did not run the command in time"));
    let announced = host.announced.len();
    assert!(host.checks.computed(host.now, late, &Done::Ran(CommandResult::exited(0, ""))));
    host.take();
    assert_eq!(host.announced.len(), announced, "its late result changes nothing");
    assert!(!host.checks.computed(host.now, 5, &Done::Matches(true)), "the token does not belong to a check");
}

#[test]
fn a_new_status_is_announced_immediately_and_a_new_output_after_a_minute() {
    let mut host = Host::with(ttl(1000));
    let report = |host: &mut Host, status, output| {
        host.checks.report(host.now, "service:web", status, output).expect("it has a TTL");
        host.take();
        host.announced.len()
    };
    assert_eq!(report(&mut host, Status::Passing, "1"), 1);
    assert_eq!(report(&mut host, Status::Passing, "2"), 1);
    assert_eq!(
        host.checks.results().next().expect("one").output,
        "2",
        "the local result is updated immediately"
    );
    host.wait(59);
    assert_eq!(report(&mut host, Status::Passing, "3"), 1);
    host.wait(2);
    assert_eq!((host.announced.len(), host.state()), (2, (Status::Passing, "3")));
    host.wait(500);
    assert_eq!(report(&mut host, Status::Passing, "3"), 2, "nothing new");
    assert_eq!(report(&mut host, Status::Passing, "4"), 3, "the last change is old enough");
    assert_eq!(report(&mut host, Status::Warning, "4"), 4);
}

#[test]
fn a_check_with_a_ttl_is_critical_without_reports() {
    let mut host = Host::with(ttl(10));
    for _ in 0..5 {
        host.checks.report(host.now, "service:web", Status::Passing, "alive").expect("it has a TTL");
        host.wait(9);
    }
    assert_eq!(host.state(), (Status::Passing, "alive"));
    host.wait(1);
    assert_eq!(host.state(), (Status::Critical, "no report within 10s; last output: alive"));
    let announced = host.announced.len();
    host.wait(300);
    assert_eq!(host.announced.len(), announced);
    let unknown = host.checks.report(host.now, "no", Status::Passing, "");
    assert_eq!(unknown, Err(CheckError::Unknown("no".to_owned())));
    let mut host = Host::with(script(10));
    let error =
        host.checks.report(host.now, "service:web", Status::Passing, "").expect_err("not a TTL check");
    assert_eq!(error, CheckError::NotReported("service:web".to_owned()));
}

#[test]
fn a_service_that_is_critical_for_too_long_is_deregistered() {
    let after = Some(Duration::from_secs(90));
    let mut host = Host::with(CheckDefinition { deregister_after: after, ..ttl(1000) });
    host.wait(80);
    host.checks.report(host.now, "service:web", Status::Passing, "").expect("it has a TTL");
    host.checks.report(host.now, "service:web", Status::Critical, "").expect("it has a TTL");
    host.wait(89);
    assert_eq!(host.commands, []);
    host.wait(1);
    assert_eq!(host.commands, [Command::Deregister { service: "web".to_owned() }]);
    host.checks.deregister_service("web", &[]);
    host.take();
    assert_eq!(host.announced.last(), Some(&("service:web".to_owned(), None)));
    assert_eq!(host.checks.deadline(), None);
}

#[test]
fn a_service_that_registers_again_keeps_its_state_and_its_next_run() {
    let mut host = Host::with(script(10));
    host.wait(10);
    host.end_command(CommandExit::Status(0), "");
    for _ in 0..4 {
        host.wait(3);
        host.register(script(10)).expect("valid");
    }
    assert_eq!(host.works.len(), 1, "a run was due meanwhile");
    host.register(script(20)).expect("valid");
    assert_eq!(host.state().0, Status::Passing);
    host.end_command(CommandExit::Status(2), "late");
    assert_eq!(host.state().0, Status::Passing, "the former check is gone");
    let other = CheckDefinition { service: "db".to_owned(), ..script(20) };
    host.register(other).expect("valid");
    assert_eq!(host.state().0, Status::Critical, "a check of another service does not inherit the status");
}

#[test]
fn checks_omitted_from_a_service_are_removed() {
    let mut host = Host::new();
    for id in ["a", "b", "c"] {
        host.register(CheckDefinition { id: id.to_owned(), ..ttl(10) }).expect("valid");
    }
    host.register(CheckDefinition { id: "d".to_owned(), service: String::new(), ..ttl(10) }).expect("valid");
    host.checks.deregister_service("web", &["b"]);
    assert_eq!(host.checks.results().map(|check| &*check.id).collect::<Vec<_>>(), ["b", "d"]);
    assert!(!host.checks.deregister("a"));
}

#[test]
fn an_http_check_sends_its_request_and_shows_the_answer() {
    let mut host = Host::with(http("http://ann:s%20t@127.0.0.1:8080/health?full=1#part"));
    host.begin_run();
    let sent = host.sent();
    assert_eq!((&*sent.method, &*sent.url), ("GET", "http://127.0.0.1:8080/health?full=1"));
    assert_eq!((sent.time_max, &sent.certificate), (Duration::from_secs(2), &ServerCertificate::OfHost));
    for header in [("X-Token", "a"), ("X-Token", "b"), ("Authorization", "Basic YW5uOnMgdA==")] {
        let header = (header.0.to_owned(), header.1.to_owned());
        assert!(sent.headers.contains(&header), "{header:?} in {:?}", sent.headers);
    }
    host.answer(&Done::Fetched(HttpResponse::text("fine\n")));
    assert_eq!(host.state(), (Status::Passing, "GET http://127.0.0.1:8080/health?full=1: 200 OK\nfine"));
}

#[test]
fn every_http_outcome_maps_to_a_status() {
    let mut host = Host::with(http("https://127.0.0.1/"));
    let status = |status| Done::Fetched(HttpResponse::text("so").with_status(status));
    let cases = [
        (status(204), Status::Passing, "204 No Content\nso"),
        (status(429), Status::Warning, "429 Too Many Requests\nso"),
        (status(503), Status::Critical, "503 Service Unavailable\nso"),
        (status(302), Status::Critical, "302 Found\nso"),
        (Done::Failed("no answer within 2s".to_owned()), Status::Critical, "no answer within 2s"),
    ];
    for (done, status, output) in cases {
        host.begin_run();
        host.answer(&done);
        let check = host.checks.results().next().expect("one");
        let shown = check.output.trim_start_matches("GET https://127.0.0.1/: ");
        assert_eq!((check.status, shown), (status, output), "{done:?}");
    }
}

#[test]
fn an_http_check_follows_a_limited_number_of_redirects() {
    let to =
        |status, location: &str| Done::Fetched(HttpResponse::empty(status).with_header("location", location));
    let mut host = Host::with(http("http://127.0.0.1:80/a/b?c"));
    host.begin_run();
    for (location, url) in [
        ("/x/y", "http://127.0.0.1:80/x/y"),
        ("z", "http://127.0.0.1:80/x/z"),
        ("?q", "http://127.0.0.1:80/x/z?q"),
    ] {
        host.answer(&to(302, location));
        assert_eq!(host.sent().url, url);
        assert!(!host.sent().headers.is_empty());
    }
    host.answer(&to(302, "//127.0.0.2"));
    let names: Vec<&str> = host.sent().headers.iter().map(|(name, _)| &**name).collect();
    assert_eq!((&*host.sent().url, &names[..]), ("http://127.0.0.2/", &["User-Agent", "Accept"][..]));
    host.answer(&to(301, "ftp://127.0.0.2/"));
    assert!(host.output().contains("expected http://"), "{}", host.output());
    host.begin_run();
    for _ in 0..11 {
        host.answer(&to(307, "/"));
    }
    assert!(host.works.is_empty());
    assert!(host.output().contains("more than 10 redirects"));

    let mut stays = http("http://127.0.0.1/");
    let Probe::Http { no_redirects, .. } = &mut stays.probe else { unreachable!() };
    *no_redirects = true;
    let mut host = Host::with(stays);
    host.begin_run();
    host.answer(&to(302, "/x"));
    assert_eq!(host.state(), (Status::Critical, "GET http://127.0.0.1/: 302 Found"));
}

#[test]
fn redirects_count_towards_the_timeout() {
    let mut host = Host::with(http("http://127.0.0.1/"));
    host.begin_run();
    let again = Done::Fetched(HttpResponse::empty(302).with_header("location", "/"));
    host.now = host.now + Duration::from_millis(1500);
    host.answer(&again);
    assert_eq!(host.sent().time_max, Duration::from_millis(500));
    host.now = host.now + Duration::from_millis(500);
    host.answer(&again);
    assert!(host.output().contains("timed out following redirects"), "{}", host.output());
}

#[test]
fn a_request_that_never_completes_is_critical() {
    let mut host = Host::with(http("http://127.0.0.1/"));
    host.begin_run();
    let (late, _) = host.works.pop().expect("a request is in flight");
    host.wait(13);
    let missing = (Status::Critical, "the daemon did not send the request in time");
    assert_eq!(
        (host.announced.len(), host.state()),
        (1, missing),
        "the first output is announced immediately"
    );
    assert!(host.checks.computed(host.now, late, &Done::Fetched(HttpResponse::text("late"))));
    host.take();
    assert_eq!(host.announced.len(), 1, "its late answer changes nothing");
}

#[test]
fn a_grpc_check_queries_its_service() {
    let (interval, timeout) = (Duration::from_secs(10), Duration::ZERO);
    let tls = Some(Tls { server_name: "db.example".to_owned(), any_certificate: false });
    let mut host = Host::with(check(Probe::Grpc { target: "db:1/my".to_owned(), interval, timeout, tls }));
    host.begin_run();
    let sent = host.sent();
    assert_eq!(sent.certificate, ServerCertificate::OfName("db.example".to_owned()));
    assert!(sent.http2 && sent.url.starts_with("https://db:1/"), "{sent:?}");
    let serving = HttpResponse::new("application/grpc", &b"\0\0\0\0\x02\x08\x01"[..]);
    host.answer(&Done::Fetched(serving.with_header("grpc-status", "0")));
    assert_eq!(host.state(), (Status::Passing, "serving"));
}

#[test]
fn a_connection_that_opens_after_the_timeout_is_closed() {
    let (interval, timeout) = (Duration::from_secs(10), Duration::from_secs(2));
    let mut host = Host::with(check(Probe::Tcp { address: "127.0.0.1:22".to_owned(), interval, timeout }));
    host.begin_run();
    let Some(NetworkRequest::Connect { token, to, .. }) = host.requests.pop() else {
        panic!("no connection")
    };
    host.wait(3);
    assert_eq!(host.state(), (Status::Critical, "no connection within 2s"));
    host.requests.clear();
    let conn = Conn(77);
    assert!(host.network(&NetworkEvent::Opened { conn, by: Opening::Dialled(token), peer: to }));
    assert_eq!(host.requests, [NetworkRequest::HangUp { conn }]);
    assert!(host.network(&NetworkEvent::Closed { conn, why: Why::Closed }));
    assert!(
        !host.network(&NetworkEvent::Closed { conn, why: Why::Closed }),
        "the connection is no longer tracked"
    );
}

#[test]
fn a_tcp_check_passes_if_it_can_connect_and_tries_all_addresses_of_a_name() {
    let tcp = |address: &str| {
        let (interval, timeout) = (Duration::from_secs(10), Duration::ZERO);
        check(Probe::Tcp { address: address.to_owned(), interval, timeout })
    };
    let mut host = Host::with(tcp("127.0.0.1:22"));
    host.begin_run();
    let (conn, _) = host.open();
    assert_eq!(host.state(), (Status::Passing, "connected"));
    assert_eq!(host.requests, [NetworkRequest::HangUp { conn }]);
    for (address, attempts) in [("127.0.0.1:22", 1), ("web.example:22", 4)] {
        let mut host = Host::with(CheckDefinition { status: Status::Passing, ..tcp(address) });
        host.begin_run();
        for _ in 0..attempts {
            let Some(NetworkRequest::Connect { token, .. }) = host.requests.pop() else {
                panic!("no connection")
            };
            assert!(host.network(&NetworkEvent::Unreachable { token, why: "refused" }));
        }
        assert_eq!(host.requests, []);
        assert_eq!(host.state(), (Status::Critical, &*format!("cannot connect to {address}: refused")));
    }
}

#[test]
fn an_invalid_check_is_rejected_naming_the_field() {
    let mut host = Host::new();
    let mut error = |definition| host.register(definition).expect_err("the check is invalid").to_string();
    assert_eq!(error(CheckDefinition { id: String::new(), ..ttl(1) }), "a check needs an id");
    assert_eq!(error(ttl(0)), "TTL: must be greater than 0");
    assert_eq!(error(script(0)), "Interval: must be greater than 0");
    for url in [
        "",
        "/health",
        "127.0.0.1:80",
        "ftp://x/",
        "http://",
        "http://a b/",
        "http://10.0.0/",
        "http://x:99999/",
    ] {
        assert!(error(http(url)).starts_with("HTTP: "), "{url}");
    }
    let mut injecting = http("http://127.0.0.1/");
    let Probe::Http { headers, .. } = &mut injecting.probe else { unreachable!() };
    headers.insert("X".to_owned(), vec!["a\r\nY: b".to_owned()]);
    assert!(error(injecting).starts_with("Header: "));
    for address in ["", "x", ":80", "x:0", "x:y"] {
        let (interval, timeout) = (Duration::from_secs(1), Duration::ZERO);
        let probe = Probe::Tcp { address: address.to_owned(), interval, timeout };
        assert!(error(check(probe)).starts_with("TCP: expected host:port"), "{address}");
    }
    let probe = Probe::Script { command: vec![], interval: Duration::from_secs(1), timeout: Duration::ZERO };
    assert_eq!(error(check(probe)), "Args: must not be empty");
    assert_eq!(host.announced, []);
}

#[test]
fn only_the_tail_of_a_long_output_is_announced() {
    let mut host = Host::with(ttl(10));
    let long = "ä".repeat(5000) + "the reason\n";
    host.checks.report(host.now, "service:web", Status::Passing, &long).expect("it has a TTL");
    host.take();
    let (_, output) = host.state();
    assert!(output.len() <= output::OUTPUT_BYTES_MAX && output.ends_with("ääthe reason"), "{output}");
    assert!(output.starts_with("(tail of 10011 bytes)\n"), "{output}");
}
