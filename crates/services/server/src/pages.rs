//! Serves read-only web pages to the user who runs them, for commands such as `ovid sim --serve`.
//!
//! It does not use the reactor's HTTP ports, so that the tester builds without TLS and an async runtime. Each
//! connection has a thread and carries one request, whose body is ignored. The calling thread makes the
//! pages.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use crossbeam_channel::{Sender, bounded};
use log::debug;
use ovid_agent::{HttpRequest, HttpResponse, HttpSettings};

use crate::reactor::owner::{self, Stranger};

/// Answers requests until the process is stopped. If the port of `at` is in use and `may_fall_back` is set,
/// any free port is used. `on_open` receives the actual address.
pub fn serve(
    at: SocketAddr,
    may_fall_back: bool,
    on_open: &mut dyn FnMut(SocketAddr) -> io::Result<()>,
    answer: &mut dyn FnMut(&HttpRequest) -> HttpResponse,
) -> anyhow::Result<()> {
    let listener = match TcpListener::bind(at) {
        Err(_) if may_fall_back => TcpListener::bind((at.ip(), 0)),
        listener => listener,
    };
    let listener = Arc::new(listener.with_context(|| format!("cannot serve the page at {at}"))?);
    let checks_user = owner::can_check(&*listener);
    let (requests, received) = bounded::<Call>(0);
    for _ in 0..CONNECTIONS_MAX {
        let (listener, requests) = (Arc::clone(&listener), requests.clone());
        let accept = move || {
            for stream in listener.incoming() {
                if let Err(error) = stream.and_then(|stream| exchange(stream, checks_user, &requests)) {
                    debug!("pages: a connection has failed: {error}");
                }
            }
        };
        thread::Builder::new().name("pages".to_owned()).spawn(accept).context("cannot start a thread")?;
    }
    drop(requests);
    on_open(listener.local_addr()?)?;
    for (request, response) in received {
        drop(response.send(answer(&request)));
    }
    bail!("the HTTP server has stopped")
}

/// A request for the calling thread, and the channel for its response.
type Call = (HttpRequest, Sender<HttpResponse>);

fn exchange(mut stream: TcpStream, checks_user: bool, requests: &Sender<Call>) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_MAX))?;
    stream.set_write_timeout(Some(IDLE_MAX))?;
    let at = stream.local_addr()?;
    // The browser may be outside a virtual machine that forwards its loopback interface, as WSL does.
    let is_admitted = !checks_user || matches!(owner::check(&stream), Ok(()) | Err(Stranger::Elsewhere));
    let request = read_request(&mut stream)?;
    let is_head = request.as_ref().is_ok_and(|request| request.method == "HEAD");
    let response = match request.and_then(|request| HttpSettings::default().accept(&request, at)) {
        Ok(_) if !is_admitted => {
            HttpResponse::error(403, "this page belongs to another user; run the command yourself to see it")
        }
        Ok(request) => {
            let (response, answered) = bounded(1);
            requests.send((request, response)).map_err(|_| io::ErrorKind::BrokenPipe)?;
            answered.recv().map_err(io::Error::other)?
        }
        Err(refusal) => refusal,
    };
    stream.write_all(head(&response).as_bytes())?;
    if !is_head {
        stream.write_all(&response.body)?;
    }
    // Closing with unread bytes would reset the connection, and the client could lose the response.
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut stream.take(IGNORED_BYTES_MAX), &mut io::sink()).map(drop)
}

/// Reads the head of a request. For a malformed one, it returns the response to send.
fn read_request(stream: &mut impl Read) -> io::Result<Result<HttpRequest, HttpResponse>> {
    let (mut bytes, mut length) = (vec![0; HEAD_BYTES_MAX], 0);
    while length < bytes.len() {
        match stream.read(&mut bytes[length..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => length += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        match (parsed.parse(&bytes[..length]), parsed.method, parsed.path) {
            (Ok(httparse::Status::Complete(_)), Some(method), Some(target)) => {
                let request =
                    parsed.headers.iter().fold(HttpRequest::new(method, target), |request, header| {
                        request.with_header(header.name, String::from_utf8_lossy(header.value))
                    });
                return Ok(Ok(request));
            }
            (Err(error), ..) => {
                return Ok(Err(HttpResponse::error(400, format!("the request is malformed: {error}"))));
            }
            _ => {}
        }
    }
    Ok(Err(HttpResponse::error(431, format!("the request's head exceeds {HEAD_BYTES_MAX} bytes"))))
}

/// The status line and the headers. A value that could end its line is left out, as are pseudo-headers.
fn head(response: &HttpResponse) -> String {
    let own = [("content-length", &*response.body.len().to_string()), ("connection", "close")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let headers = response.headers.iter().chain(&own);
    let valid = headers.filter(|(name, value)| !name.starts_with(':') && !value.contains(char::is_control));
    let lines: Vec<String> = valid.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    format!("HTTP/1.1 {} \r\n{}\r\n", response.status, lines.concat())
}

/// A browser opens six connections per server. Further ones wait in the listener's backlog.
const CONNECTIONS_MAX: usize = 32;
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The URL of a simulation's page lists all edits of its run.
const HEAD_BYTES_MAX: usize = 128 << 10;
const HEADERS_MAX: usize = 100;
const IGNORED_BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn start(at: SocketAddr, may_fall_back: bool) -> anyhow::Result<SocketAddr> {
        let (opened, address) = bounded(1);
        let server = thread::spawn(move || {
            serve(at, may_fall_back, &mut |at| opened.send(at).map_err(io::Error::other), &mut |request| {
                let text = format!("{} {} {}", request.method, request.path, request.query);
                HttpResponse::text(text).with_header("x-path", request.path.clone())
            })
        });
        address.recv().map_err(|_| server.join().expect("no panic").expect_err("it has not opened"))
    }

    fn ask(at: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(at).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        io::read_to_string(stream).unwrap()
    }

    #[test]
    fn pages_are_served_beside_an_idle_connection_and_only_to_this_machines_own_pages() {
        let at = start(([127, 0, 0, 1], 0).into(), false).unwrap();
        let _idle = TcpStream::connect(at).unwrap();
        let page = ask(at, "GET /a%20b?c=d HTTP/1.1\r\nHost: localhost\r\n\r\n");
        assert!(page.starts_with("HTTP/1.1 200 ") && page.ends_with("\r\n\r\nGET /a b c=d"), "{page}");
        let head = ask(at, "HEAD /a%20b?c=d HTTP/1.1\r\nHost: localhost\r\n\r\n");
        assert_eq!(head + "GET /a b c=d", page);
        assert!(!ask(at, "HEAD /%0d%0aset-cookie:%20a HTTP/1.1\r\n\r\n").contains("cookie"));
        let long = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(HEAD_BYTES_MAX));
        for (request, status) in [
            ("GET / HTTP/1.1\r\nHost: other.example\r\n\r\n", 403),
            ("POST / HTTP/1.1\r\nHost: localhost\r\nOrigin: http://other.example\r\n\r\nbody", 403),
            ("\0\r\n\r\n", 400),
            (&long, 431),
        ] {
            assert!(ask(at, request).starts_with(&format!("HTTP/1.1 {status} ")), "{status}");
        }
    }

    #[test]
    fn a_port_in_use_is_replaced_only_if_that_is_allowed() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = taken.local_addr().unwrap();
        assert_ne!(start(at, true).unwrap(), at);
        assert_eq!(start(at, false).unwrap_err().to_string(), format!("cannot serve the page at {at}"));
    }
}
