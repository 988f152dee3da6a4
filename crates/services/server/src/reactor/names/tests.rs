use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;

use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedMap;

use super::*;
use crate::config::{Format, read};
use crate::reactor::ListenAddresses;
use crate::server::{BoxSetup, LinkSettings, ReplyFraming, Roster, Settings};

const SECOND: Duration = Duration::from_secs(1);

fn ip(last: u8) -> IpAddr {
    [10, 0, 0, last].into()
}

#[test]
fn all_addresses_are_tried_and_changes_are_noticed() {
    let found = |ips: &[u8]| Ok(ips.iter().map(|last| SocketAddr::new(ip(*last), 0)).collect());
    let mut host = Host::new("a".into());
    assert_eq!(host.take(80), None);
    assert!(host.found(found(&[1, 2])));
    let taken = [host.take(80), host.take(81), host.take(80)];
    assert_eq!(taken, [(1, 80), (2, 81), (1, 80)].map(|(last, port)| Some(SocketAddr::new(ip(last), port))));
    assert!(!host.found(found(&[1, 2])));
    assert!(!host.found(Err(io::Error::other("no answer"))));
    assert_eq!(host.take(80), Some(SocketAddr::new(ip(2), 80)), "a failed lookup keeps the cached addresses");
    assert!(host.found(found(&[3])));
    assert_eq!(host.take(80), Some(SocketAddr::new(ip(3), 80)));
    assert!(host.found(Ok(vec![SocketAddr::new(ip(3), 7)])));
    assert_eq!(host.take(80), Some(SocketAddr::new(ip(3), 7)), "a service has its own port");
}

#[test]
fn lookups_back_off_and_the_backoff_resets_when_idle() {
    let mut host = Host::new("a".into());
    let mut now = Time::ZERO + SECOND;
    let mut look_ups = 0;
    for _ in 0..4 * 120 {
        look_ups += usize::from(host.is_due(now));
        now = now + SECOND / 4;
    }
    assert!((8..=11).contains(&look_ups), "{look_ups} in two minutes");
    now = now + BACKOFF_MAX * 3;
    assert!(host.is_due(now) && !host.is_due(now) && host.is_due(now + BACKOFF_MIN));
    host.is_lookup_running = true;
    assert!(!host.is_due(now + BACKOFF_MAX), "a lookup is already in progress");
}

/// The fake DNS table for the test below.
static TABLE: Mutex<SortedMap<String, IpAddr>> = Mutex::new(SortedMap::new());

fn by_table(name: &str) -> io::Result<Vec<IpAddr>> {
    let table = TABLE.lock().expect("not poisoned");
    table.get(name).map(|ip| vec![*ip]).ok_or_else(|| io::Error::other("not in the table"))
}

fn loopback(last: u8) -> IpAddr {
    [127, 0, 0, last].into()
}

/// A running box whose host name resolves to the address `place` that was passed to `start`.
struct Running {
    control: SocketAddr,
    thread: thread::JoinHandle<()>,
}

impl Running {
    fn start(text: &str, on: &str, place: IpAddr) -> Self {
        TABLE.lock().expect("not poisoned").insert(on.split(':').next().expect("a host").into(), place);
        let address = BoxAddress::read(on).expect("an address");
        let configuration = read(text, Format::Json, &crate::stand_ins::registry()).expect("valid");
        let control = configuration.settings_of(address).control.expect("it is set");
        let links = LinkSettings {
            roster: Roster::of_box(address).with_place(address.ip(), &[place]),
            heartbeat: Duration::from_millis(50),
            silence_max: Duration::from_secs(10),
            line_bytes_max: 1 << 20,
            queue_bytes_max: 1 << 26,
            strangers_max: 16,
        };
        let settings = Settings {
            links,
            reply_framing: ReplyFraming::Newline,
            masters_max: 16,
            connections_max: 16,
            tracing: false,
        };
        let addresses =
            ListenAddresses { links: SocketAddr::new(place, address.port()), masters: Some(control) };
        let mut reactor = Reactor::new(&addresses).expect("free ports");
        reactor.look_up_by(by_table);
        let setup = BoxSetup {
            address,
            configuration,
            registry: crate::stand_ins::registry(),
            seed: 1,
            secret: None,
            unix_ms_at_start: 0,
            experiment: crate::server::ExperimentSetup::default(),
        };
        let thread = thread::spawn(move || {
            let mut server = Server::of_box(settings, setup, reactor.now());
            reactor.run(&mut server).expect("it runs");
        });
        Self { control, thread }
    }

    fn ask(&self, line: &str) -> String {
        let mut stream = BufReader::new(TcpStream::connect(self.control).expect("it listens"));
        stream.get_mut().write_all(format!("{line}\n").as_bytes()).expect("sent");
        let mut answer = String::new();
        stream.read_line(&mut answer).expect("an answer");
        answer
    }

    fn wait_until_others_are(&self, state: &str) {
        let wanted = format!(r#""state":"{state}""#);
        for _ in 0..3000 {
            if self.ask("status").contains(&wanted) {
                return;
            }
            let _ = crossbeam_channel::after(Duration::from_millis(10)).recv();
        }
        panic!("not {state}: {}", self.ask("status"));
    }

    fn stop(self) {
        assert_eq!(self.ask("stop"), "stopping\n");
        self.thread.join().expect("a graceful shutdown");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_box_starts_before_its_peers_resolve_and_follows_their_address_changes() {
    let port =
        || TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a port").port();
    let (one, other) = (format!("one.test:{}", port()), format!("other.test:{}", port()));
    let controls = [port(), port()];
    let text = format!(
        r#"{{"a": {{"type": "dummy", "box": "{one}"}}, "b": {{"type": "dummy", "box": "{other}"}},
            "s": {{"type": "box", "box": "{one}", "attrs": {{"control": "127.0.0.1:{}"}}}},
            "t": {{"type": "box", "box": "{other}", "attrs": {{"control": "127.0.0.1:{}"}}}}}}"#,
        controls[0], controls[1]
    );
    // The box with the higher address dials. These addresses make each of the two boxes the dialler in turn.
    let first = Running::start(&text, &one, loopback(9));
    assert!(first.ask("status").contains(&format!(r#""address":"{other}","state":"absent""#)));
    for place in [2, 3, 12] {
        let second = Running::start(&text, &other, loopback(place));
        first.wait_until_others_are("alive");
        second.wait_until_others_are("alive");
        second.stop();
        first.wait_until_others_are("absent");
    }
    first.stop();
}
