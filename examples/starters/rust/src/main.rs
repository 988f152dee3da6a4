//! One server of the chat room: `server <id> <n> <port>`.
//!
//! Every connection has its own thread. The threads share one `Room` behind a mutex.

mod links;
mod room;

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{env, process, thread};

use room::Room;

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().collect();
    if arguments.len() != 4 {
        eprintln!("usage: server <id> <n> <port>");
        process::exit(2);
    }
    let id = arguments[1].parse().expect("the id is a number");
    let port: u16 = arguments[3].parse().expect("the port is a number");
    let room = Arc::new(Mutex::new(Room::new(id)));
    // Next: start the links to the other servers here. See links.rs.

    // `bind` sets SO_REUSEADDR. Without it, the port of a crashed server can stay "in use" for a
    // minute, and the restart fails.
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    loop {
        let (master, _address) = listener.accept()?;
        let room = Arc::clone(&room);
        // A lost connection is an error in `serve_master`. It ends this thread, not the server.
        thread::spawn(move || serve_master(&master, &room));
    }
}

/// Carries out the commands of one master until it disconnects.
fn serve_master(mut master: &TcpStream, room: &Mutex<Room>) -> io::Result<()> {
    // Nagle's algorithm delays small messages to send several as one. This turns it off.
    master.set_nodelay(true)?;
    // Reading and writing need no copy of the connection: both work through a shared reference.
    let mut reader = BufReader::new(master);
    while let Some(line) = read_line(&mut reader)? {
        let answer = room.lock().expect("no thread panics").command(&line);
        if let Some(answer) = answer {
            master.write_all(format!("{answer}\n").as_bytes())?;
        }
    }
    Ok(())
}

/// Returns the next line without its newline, or `None` at the end of the stream.
///
/// TCP carries bytes, not lines: one read may bring half a line, or forty lines. `read_until` waits
/// for the rest of half a line, and the reader keeps what follows the newline for the next call.
fn read_line(reader: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        return Ok(None); // Half a line at the end of the stream is dropped.
    }
    // Bytes that are not UTF-8 become U+FFFD. `BufRead::read_line` would return an error.
    Ok(Some(String::from_utf8_lossy(&line).into_owned()))
}
