//! Tests of a service on a fake single-member log. The test simulates the disk.

use ovid_agent::{
    Applied, Commands, Conn, Exchange, HttpRequest, Index, Lsn, NetworkEvent, NetworkRequest, NoMessage,
    Output, PortId, RangeRows, Read, Session, Term, Text, Write,
};

use super::*;

const REQUEST: Request = Request { session: Session(1), number: 7 };
const BOB: Peer = Peer(2);

/// A fake log that applies a proposal as soon as it is stored, and answers barriers immediately. It also
/// answers scans immediately, except that it holds back those with a start key. It requests the service's
/// rows after every record.
///
/// Tests control it with text messages: `lead` and `follow` change the leadership, `first` and `last` deliver
/// the first and last chunk of a snapshot, and `late` answers the scans that were held back.
#[derive(Debug, Default)]
struct FakeLog {
    last: u64,
    waiting: VecDeque<Bytes>,
    /// The scan results that are held back until the message `late`.
    late: Vec<RangeRows>,
    inputs: Vec<String>,
    trouble: Option<String>,
    is_excluded: bool,
}

impl ReplicatedLog for FakeLog {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: LogInput<'_, Text>, out: &mut LogOutbox<Text>) {
        self.inputs.push(match &input {
            LogInput::Message { from, message } => format!("{from} says {}", message.0),
            LogInput::StoreRows { rows } => {
                let rows =
                    rows.iter().map(|row| String::from_utf8_lossy(row.value.as_ref().expect("a value")));
                format!("keep {}", rows.collect::<Vec<_>>().join(" "))
            }
            LogInput::Propose { .. } => "propose".to_owned(),
            LogInput::MemberUp(member) => format!("up {member}"),
            LogInput::MemberDown(member, why) => format!("down {member} {why}"),
            LogInput::Change { change, .. } => format!("{change:?}"),
            LogInput::Recovered(_) => "recovered".to_owned(),
            other => format!("{other:?}").to_lowercase(),
        });
        match input {
            LogInput::Propose { record } if record.is_empty() => {
                out.push(LogOutput::Refused { record, why: Refusal::Busy });
            }
            LogInput::Propose { record } => {
                self.waiting.push_back(record.clone());
                let index = Index(self.last + self.waiting.len() as u64);
                out.push(LogOutput::Write(Write::Append {
                    entry: ovid_agent::Entry { index, term: Term(1), record },
                }));
            }
            LogInput::Stored(_) => {
                for record in self.waiting.drain(..) {
                    self.last += 1;
                    out.push(LogOutput::Committed { index: Index(self.last), record });
                    out.push(LogOutput::WantsRows);
                }
            }
            LogInput::Scan(look) => {
                let looked = RangeRows { token: look.token, rows: Vec::new(), more: false };
                if look.from.is_empty() {
                    out.push(LogOutput::Scanned(looked));
                } else {
                    self.late.push(looked);
                }
            }
            LogInput::Message { message, .. } if message.0 == "lead" => out.push(LogOutput::Leads(true)),
            LogInput::Message { message, .. } if message.0 == "follow" => out.push(LogOutput::Leads(false)),
            LogInput::Message { message, .. } if message.0 == "first" => {
                out.push(LogOutput::Restore { rows: Vec::new(), first: true, last: None });
            }
            LogInput::Message { message, .. } if message.0 == "last" => {
                self.last = 9;
                out.push(LogOutput::Restore { rows: Vec::new(), first: false, last: Some(Index(9)) });
            }
            LogInput::Message { message, .. } if message.0 == "late" => {
                self.late.drain(..).for_each(|looked| out.push(LogOutput::Scanned(looked)));
            }
            LogInput::Barrier { token } => out.push(LogOutput::Barrier { token }),
            LogInput::Change { token, .. } => {
                out.push(LogOutput::Changed { token, result: Err(ChangeError::Busy) });
            }
            LogInput::Message { from, message } => out.push(LogOutput::Send(from, message)),
            LogInput::Found(_) => {
                let rows = vec![Row { key: "k".into(), value: Some("v".into()) }];
                out.push(LogOutput::Restore { rows, first: true, last: Some(Index(4)) });
                out.push(LogOutput::Committed { index: Index(5), record: "later".into() });
            }
            LogInput::Recovered(recovered) if recovered.applied.index.0 > 0 => {
                out.push(LogOutput::Read(Read::Rows { token: 1, part: 0, bytes_max: 1 }));
            }
            LogInput::StoreFailed(why) => self.trouble = Some(why.to_owned()),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn is_excluded(&self) -> bool {
        self.is_excluded
    }

    fn status(&self) -> Status {
        Status { records: Index(self.last), trouble: self.trouble.clone(), ..Status::default() }
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("log_records", self.last)]
    }
}

/// A service that proposes each line it receives and keeps the last record as a row. When the record `twice`
/// is committed, it proposes another record.
#[derive(Debug, Default)]
struct TestService {
    last: Option<Bytes>,
    inputs: Vec<String>,
    wakes: Option<Time>,
}

impl Agent for TestService {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        match input {
            Input::Commands { mut commands } => {
                while let Some(line) = commands.take() {
                    match line {
                        b"sure?" => {
                            out.barrier(3);
                            return out.reply(commands.will_answer(), "asked");
                        }
                        line @ (b"look" | b"look late") => {
                            let from = Bytes::copy_from_slice(&line[4..]);
                            let (until, backwards, rows_max, bytes_max) = (Bytes::new(), false, 1, 1);
                            out.look(RangeScan { token: 3, from, until, backwards, rows_max, bytes_max });
                        }
                        b"stray" => {
                            out.send("log", Text("to the log".into()));
                            out.send((BOB, Port::LOG), Text("to the log".into()));
                            out.write(Write::Compact { upto: Index(1) });
                        }
                        line => out.propose(line.to_vec()),
                    }
                }
            }
            Input::Committed { index, record } => {
                let text = String::from_utf8_lossy(record).into_owned();
                self.inputs.push(format!("{index} {text}"));
                self.last = Some(Bytes::copy_from_slice(record));
                if text == "twice" {
                    out.propose(b"again".to_vec());
                } else if text == "push" {
                    out.send("others", Text(text));
                    out.outside(NetworkRequest::Frames { conn: Conn(2), bytes: "news".into() });
                }
            }
            Input::Message { message, .. } => out.send("others", message),
            other => self.inputs.push(format!("{other:?}").to_lowercase()),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.wakes
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.last.take().into_iter().map(|value| Row { key: "last".into(), value: Some(value) }).collect()
    }
}

struct Harness {
    agent: Replicated<FakeLog, TestService>,
    outputs: Vec<Output<ReplicatedMessage<Text, Text>>>,
}

impl Harness {
    fn new() -> Self {
        let identity = Identity { name: "ann".into(), life: 1, greets: None };
        Self {
            agent: Replicated::new(FakeLog::default(), TestService::default(), identity),
            outputs: Vec::new(),
        }
    }

    fn started() -> Self {
        let mut harness = Self::new();
        harness.input(Input::Recovered { recovered: &Recovered::default() });
        harness.input(Input::Start);
        harness.agent.log.inputs.clear();
        harness.agent.service.inputs.clear();
        harness
    }

    fn input(&mut self, input: Input<'_, ReplicatedMessage<Text, Text>>) {
        let mut out = Outbox::default();
        self.agent.handle(Time::ZERO, input, &mut out);
        self.outputs.extend(out.drain());
    }

    /// Sends command lines. Returns the number of unconsumed bytes, and whether a reply will follow.
    fn lines(&mut self, lines: &[u8]) -> (usize, bool) {
        let taken = Taken::default();
        self.input(Input::Commands { commands: Commands::new(lines, true, REQUEST, &taken) });
        (taken.bytes_left(), taken.asked())
    }

    fn hello(&mut self, life: u64, answer: bool) {
        let message = ReplicatedMessage::Hello { name: "bob".into(), life, answer };
        self.input(Input::Message { from: BOB, port: Port::LOG, message });
    }

    fn replies(&mut self) -> Vec<String> {
        let replies = self.outputs.drain(..).filter_map(|output| match output {
            Output::Reply { parts, .. } => Some(String::from_utf8(parts.concat()).expect("UTF-8")),
            _ => None,
        });
        replies.collect()
    }
}

#[test]
fn records_are_applied_once_stored_and_rows_are_requested_after_all_of_them() {
    let mut harness = Harness::started();
    assert_eq!(harness.lines(b"one\ntwo\n"), (0, false));
    let appends =
        harness.outputs.iter().filter(|output| matches!(output, Output::Write(Write::Append { .. })));
    assert_eq!((appends.count(), harness.agent.service.inputs.len()), (2, 0));
    harness.input(Input::Stored { upto: Lsn(2) });
    assert_eq!(harness.agent.service.inputs, ["1 one", "2 two"]);
    assert_eq!(harness.agent.log.inputs, ["propose", "propose", "stored(lsn(2))", "keep two"]);
}

#[test]
fn requests_made_while_records_are_applied_reach_the_log_afterwards() {
    let mut harness = Harness::started();
    harness.lines(b"twice\nlast\n");
    harness.input(Input::Stored { upto: Lsn(2) });
    assert_eq!(harness.agent.service.inputs, ["1 twice", "2 last"]);
    assert_eq!(harness.agent.log.inputs[2..], ["stored(lsn(2))", "keep last", "propose"]);
}

#[test]
fn commands_for_the_log_may_be_mixed_with_those_for_the_service() {
    let mut harness = Harness::started();
    let (left, asked) = harness.lines(b"one\nlog status\ntwo\n");
    assert_eq!((left, asked), ("two\n".len(), true));
    assert!(harness.replies()[0].starts_with("ok standing=follower term=0 leader=none"));
    assert_eq!(harness.lines(b"two\nsure?\nlog status\n"), ("log status\n".len(), true));
    assert_eq!(harness.replies(), ["asked"]);
    assert_eq!(harness.lines(b"log remove bob\n"), (0, true));
    assert_eq!(
        harness.replies(),
        ["error busy another change is in progress: try again when it has finished"]
    );
    assert_eq!(harness.agent.service.inputs, ["barrier { token: 3 }"]);
}

#[test]
fn an_excluded_replica_answers_no_request_and_sends_no_data() {
    let mut harness = Harness::started();
    harness.lines(b"push\n");
    harness.agent.log.is_excluded = true;
    harness.lines(b"one\n");
    harness.lines(b"log members\n");
    assert_eq!(harness.replies(), [format!("error failed {}", exclusion::EXCLUDED), "ok ".to_owned()]);
    let message = ReplicatedMessage::Service(Text("get".into()));
    harness.input(Input::Message { from: BOB, port: Port(1), message });
    let (port, exchange, request) = (PortId(1), Exchange(1), &HttpRequest::new("GET", "/?stale"));
    harness.input(Input::Outside(NetworkEvent::HttpRequest { port, exchange, request }));
    harness.input(Input::Outside(NetworkEvent::Bytes { conn: Conn(1), bytes: b"get" }));
    harness.input(Input::Stored { upto: Lsn(1) });
    let response = ovid_agent::HttpResponse::error(503, exclusion::EXCLUDED);
    let hang_up = |conn| NetworkRequest::HangUp { conn: Conn(conn) };
    let expected = [NetworkRequest::Respond { to: exchange, response }, hang_up(1), hang_up(2)];
    assert_eq!(harness.outputs, expected.map(Output::Outside));
    assert_eq!(harness.agent.service.inputs, ["1 push"]);
}

#[test]
fn a_refused_proposal_is_reported_to_the_service() {
    let mut harness = Harness::started();
    harness.lines(b"\n");
    assert_eq!(harness.agent.service.inputs, ["notcommitted { record: [], why: busy }"]);
}

#[test]
fn members_identify_each_other_with_a_handshake() {
    let mut harness = Harness::started();
    harness.input(Input::LinkUp { peer: BOB, epoch: Epoch(1) });
    let hello = |answer| ReplicatedMessage::Hello { name: "ann".into(), life: 1, answer };
    let to_all = Output::Send { to: LOG_ROUTE.into(), message: hello(false) };
    assert_eq!(std::mem::take(&mut harness.outputs), [to_all]);
    harness.hello(5, false);
    let to_bob = |message| Output::Send { to: (BOB, Port::LOG).into(), message };
    assert_eq!(std::mem::take(&mut harness.outputs), [to_bob(hello(true))]);
    harness.hello(5, true);
    assert_eq!(harness.outputs, [], "a reply to a Hello is not answered");
    let bob = MemberId::of("bob");
    let log = |from, text: &str| ReplicatedMessage::Log { from, message: Text(text.to_owned()) };
    harness.input(Input::Message { from: BOB, port: Port::LOG, message: log(bob, "echo") });
    assert_eq!(std::mem::take(&mut harness.outputs), [to_bob(log(MemberId::of("ann"), "echo"))]);
    harness.hello(6, true);
    harness.input(Input::LinkDown { peer: BOB, epoch: Epoch(1), why: Why::Broken });
    let expected = [
        format!("up {bob}"),
        format!("{bob} says echo"),
        format!("down {bob} closed"),
        format!("up {bob}"),
        format!("down {bob} broken"),
    ];
    assert_eq!(harness.agent.log.inputs, expected);
}

#[test]
fn a_service_sends_messages_but_cannot_use_the_log_s_route_or_disk() {
    let mut harness = Harness::started();
    let message = ReplicatedMessage::Service(Text("hello".into()));
    harness.input(Input::Message { from: BOB, port: Port(1), message: message.clone() });
    assert_eq!(std::mem::take(&mut harness.outputs), [Output::Send { to: "others".into(), message }]);
    harness.lines(b"stray\n");
    assert_eq!(harness.outputs, []);
    assert!(harness.agent.counters().contains(&("log_refused", 3)));
}

#[test]
fn commands_get_an_error_after_the_disk_has_failed() {
    let mut harness = Harness::started();
    harness.input(Input::StoreFailed { why: "no space" });
    assert_eq!(harness.agent.service.inputs, ["storefailed { why: \"no space\" }"]);
    // A service that is being restored cannot reply, so `Replicated` replies for it.
    let mut harness = Harness::new();
    let applied = Applied { index: Index(4), term: Term(1), meta: Bytes::new() };
    harness.input(Input::Recovered { recovered: &Recovered { applied, ..Recovered::default() } });
    harness.input(Input::Start);
    harness.input(Input::StoreFailed { why: "damaged" });
    harness.lines(b"one\n");
    assert_eq!(harness.replies(), ["error failed the log has failed: damaged"]);
}

#[test]
fn a_service_starts_after_its_snapshot_is_restored_and_then_learns_of_earlier_links_and_routes() {
    let mut harness = Harness::new();
    let applied = Applied { index: Index(4), term: Term(1), meta: Bytes::new() };
    harness.input(Input::Recovered { recovered: &Recovered { applied, ..Recovered::default() } });
    assert_eq!(harness.outputs, [Output::Read(Read::Rows { token: 1, part: 0, bytes_max: 1 })]);
    harness.input(Input::Start);
    harness.input(Input::LinkUp { peer: BOB, epoch: Epoch(1) });
    harness.input(Input::Rerouted { routes: &["log".to_owned(), "others".to_owned()] });
    let message = ReplicatedMessage::Service(Text("early".into()));
    harness.input(Input::Message { from: BOB, port: Port(1), message });
    assert_eq!(harness.lines(b"one\n"), (0, true));
    assert!(harness.replies()[0].starts_with("error restoring"));
    assert_eq!(harness.lines(b"log status\n"), (0, true));
    assert_eq!(harness.agent.service.inputs, [""; 0]);
    let found = ovid_agent::Found::Entries { from: Index(1), entries: Vec::new() };
    harness.input(Input::Found { found });
    let inputs = &harness.agent.service.inputs;
    assert!(inputs[0].starts_with("restore { rows: [row"), "{inputs:?}");
    let expected = [
        "start",
        "rerouted { routes: [\"others\"] }",
        "linkup { peer: peer(2), epoch: epoch(1) }",
        "5 later",
    ];
    assert_eq!(inputs[1..], expected);
    assert_eq!(
        harness.agent.counters(),
        [("log_records", 0), ("log_early", 2), ("log_refused", 0), ("log_replaced", 0)]
    );
}

impl Harness {
    fn send_to_log(&mut self, text: &str) {
        let from = MemberId::of("bob");
        let message = ReplicatedMessage::Log { from, message: Text(text.to_owned()) };
        self.input(Input::Message { from: BOB, port: Port::LOG, message });
    }

    fn inputs(&mut self) -> Vec<String> {
        std::mem::take(&mut self.agent.service.inputs)
    }
}

#[test]
fn a_change_of_leadership_is_reported_once_even_if_it_precedes_the_start() {
    let mut harness = Harness::new();
    let applied = Applied { index: Index(4), term: Term(1), meta: Bytes::new() };
    harness.input(Input::Recovered { recovered: &Recovered { applied, ..Recovered::default() } });
    harness.input(Input::Start);
    harness.send_to_log("lead");
    assert_eq!(harness.inputs(), [""; 0]);
    harness.input(Input::Found { found: ovid_agent::Found::Entries { from: Index(1), entries: Vec::new() } });
    let inputs = harness.inputs();
    assert_eq!(inputs[1..], ["start", "leads { leads: true }", "5 later"]);
    harness.send_to_log("lead");
    harness.send_to_log("follow");
    assert_eq!(harness.inputs(), ["leads { leads: false }"]);
}

#[test]
fn scans_are_answered_with_the_tokens_of_the_service() {
    let mut harness = Harness::started();
    harness.lines(b"look late\nlook\n");
    let looked = "looked { looked: rangerows { token: 3, rows: [], more: false } }";
    assert_eq!(harness.inputs(), [looked]);
    harness.send_to_log("late");
    harness.send_to_log("late");
    assert_eq!(harness.inputs(), [looked]);
}

#[test]
fn while_its_state_is_replaced_a_service_gets_only_inputs_that_need_no_state() {
    let mut harness = Harness::started();
    harness.lines(b"look late\nsure?\n");
    harness.agent.service.wakes = Some(Time::ZERO);
    assert_eq!(harness.agent.deadline(), Some(Time::ZERO));
    assert_eq!(harness.inputs(), ["barrier { token: 3 }"]);
    harness.replies();
    harness.send_to_log("first");
    assert_eq!(harness.agent.deadline(), None);
    harness.input(Input::Timeout);
    let message = ReplicatedMessage::Service(Text("hello".into()));
    harness.input(Input::Message { from: BOB, port: Port(1), message });
    assert_eq!(harness.lines(b"one\n"), (0, true));
    assert!(harness.replies()[0].starts_with("error restoring "));
    assert_eq!(harness.lines(b"log status\n"), (0, true));
    harness.send_to_log("late");
    harness.send_to_log("lead");
    harness.input(Input::LinkUp { peer: Peer(5), epoch: Epoch(1) });
    harness.input(Input::Rerouted { routes: &["others".to_owned()] });
    harness.input(Input::Computed { token: 4, done: ovid_agent::Done::Matches(true) });
    harness.send_to_log("last");
    let expected = [
        "restore { rows: [], first: true, last: none }",
        "linkup { peer: peer(5), epoch: epoch(1) }",
        "rerouted { routes: [\"others\"] }",
        "computed { token: 4, done: matches(true) }",
        "restore { rows: [], first: false, last: some(index(9)) }",
        "leads { leads: true }",
    ];
    assert_eq!(harness.inputs(), expected);
    assert_eq!(harness.agent.deadline(), Some(Time::ZERO));
    harness.input(Input::Timeout);
    assert_eq!(harness.inputs(), ["timeout"]);
    let counters = harness.agent.counters();
    assert!(counters.contains(&("log_early", 2)) && counters.contains(&("log_replaced", 1)), "{counters:?}");
}

#[test]
fn a_service_without_messages_can_be_replicated() {
    type Message = ReplicatedMessage<Text, NoMessage>;
    assert!(<Message as ovid_agent::Wire>::decode(Port(1), b"x").is_err());
}
