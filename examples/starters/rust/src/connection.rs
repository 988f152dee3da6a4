//! The threads behind `Net`. Each connection has one thread that reads and one that writes, so a slow or
//! frozen peer blocks nothing else.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const REDIAL_PAUSE: Duration = Duration::from_millis(100);

/// Identifies a connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(usize);

/// Who is at the other end.
#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Master,
    Peer,
}

/// What a reading thread reports.
pub enum Report {
    Opened(Connection),
    Line(String),
    Closed,
}

pub type Reports = Sender<(Role, ConnectionId, Report)>;

/// The sending side of a connection. Dropping it ends the writing thread, after the queued lines.
pub struct Connection {
    stream: Arc<TcpStream>,
    outbox: Sender<String>,
    unsent_bytes: Arc<AtomicUsize>,
}

impl Connection {
    pub fn send(&self, line: &str) {
        self.unsent_bytes.fetch_add(line.len() + 1, Ordering::SeqCst);
        self.outbox.send(format!("{line}\n")).expect("the writer runs until the outbox is dropped");
    }

    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.load(Ordering::SeqCst)
    }

    pub fn close(self) {
        let _ = self.stream.shutdown(Shutdown::Both); // It fails if the connection is already broken.
    }
}

pub fn listen(port: u16, role: Role, reports: Reports) -> io::Result<()> {
    // `bind` sets SO_REUSEADDR. Without it, the port of a crashed server can stay "in use" for a minute.
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    thread::spawn(move || loop {
        if let Ok((stream, _address)) = listener.accept() {
            let reports = reports.clone();
            thread::spawn(move || serve(stream, role, &reports));
        } else {
            thread::sleep(REDIAL_PAUSE);
        }
    });
    Ok(())
}

pub fn dial(port: u16, reports: Reports) {
    thread::spawn(move || loop {
        if let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) {
            serve(stream, Role::Peer, &reports);
        }
        thread::sleep(REDIAL_PAUSE);
    });
}

/// Reads until the connection closes.
fn serve(stream: TcpStream, role: Role, reports: &Reports) {
    static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
    let id = ConnectionId(NEXT_ID.fetch_add(1, Ordering::SeqCst));
    let report = |report| drop(reports.send((role, id, report))); // It fails only while the process exits.
    let stream = Arc::new(stream);
    report(Report::Opened(start_writer(Arc::clone(&stream))));
    // One read may return half a line or forty lines. The `BufReader` buffers them and returns lines.
    let mut reader = BufReader::new(&*stream);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line).is_ok() && line.pop() == Some(b'\n') {
        report(Report::Line(String::from_utf8_lossy(&line).into_owned()));
        line.clear();
    }
    report(Report::Closed);
}

fn start_writer(stream: Arc<TcpStream>) -> Connection {
    // Without TCP_NODELAY, the kernel delays small messages to send several as one.
    let _ = stream.set_nodelay(true);
    let (outbox, lines) = mpsc::channel();
    let unsent_bytes = Arc::new(AtomicUsize::new(0));
    let connection =
        Connection { stream: Arc::clone(&stream), outbox, unsent_bytes: Arc::clone(&unsent_bytes) };
    thread::spawn(move || {
        for line in lines {
            // The reader reports a broken connection, after the lines that arrived before it broke.
            let _ = (&*stream).write_all(line.as_bytes());
            unsent_bytes.fetch_sub(line.len(), Ordering::SeqCst);
        }
    });
    connection
}
