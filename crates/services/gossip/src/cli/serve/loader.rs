//! The loader: the threads that reload the configuration files after SIGHUP or at the daemon's request.
//! [`crate::daemon::reload`] describes the protocol.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use log::error;
use ovid_agent::is_same_secret;
use ovid_grid::grid::random_bytes;
use signal_hook::iterator::Signals;

use super::ServeArgs;
use crate::daemon::Key;
use crate::daemon::files::Configured;
use crate::daemon::files::agent::AgentSettings;
use crate::daemon::reload::{LOADED_BYTES_MAX, Loaded, LoaderAddress};

/// The timeout for a new connection to authenticate with the shared secret.
const SECRET_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the loader. `started_with` are the settings in effect, and `hangups` delivers SIGHUP.
pub(super) fn start(
    args: ServeArgs,
    started_with: AgentSettings,
    hangups: Signals,
) -> anyhow::Result<LoaderAddress> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = LoaderAddress { at: listener.local_addr()?, secret: Key::new(random_bytes()?).to_text() };
    let secret = address.secret.clone();
    thread::Builder::new().name("loader".to_owned()).spawn(move || match accept(listener, &secret) {
        Ok(daemon) => serve(&daemon, hangups, &|request| load(&args, &started_with, request)),
        Err(error) => error!("gossip: reloading will not work why=\"{error}\""),
    })?;
    Ok(address)
}

/// Waits for the daemon's connection, then closes the port.
#[expect(clippy::needless_pass_by_value, reason = "dropping the listener closes the port")]
fn accept(listener: TcpListener, secret: &str) -> io::Result<TcpStream> {
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(SECRET_TIMEOUT))?;
        let mut line = vec![0; secret.len() + 1];
        if stream.read_exact(&mut line).is_ok()
            && is_same_secret(secret, String::from_utf8_lossy(&line).trim())
        {
            stream.set_read_timeout(None)?;
            return Ok(stream);
        }
    }
}

/// Responds to requests and signals until the daemon closes the connection.
fn serve(daemon: &TcpStream, mut hangups: Signals, load: &(dyn Fn(u64) -> Vec<u8> + Sync)) {
    // The files are read under the lock, so that an older configuration never overtakes a newer one.
    let writer = Mutex::new(daemon);
    let respond = |request| writer.lock().expect("no thread panics").write_all(&load(request));
    let signals = hangups.handle();
    thread::scope(|scope| {
        scope.spawn(|| hangups.forever().try_for_each(|_| respond(0)));
        let mut requests = BufReader::new(daemon).lines().map_while(|line| line.ok()?.parse().ok());
        // Ignore the error, because the daemon itself reports a lost connection.
        let _ = requests.try_for_each(respond);
        signals.close();
    });
}

/// Reads the files, and returns the response line.
fn load(args: &ServeArgs, started_with: &AgentSettings, request: u64) -> Vec<u8> {
    let line = |files, warnings| {
        let mut line = serde_json::to_vec(&Loaded { request, files, warnings }).expect("texts and numbers");
        line.push(b'\n');
        line
    };
    let loaded = match args.read_files() {
        Ok(Configured { host, settings, restrictions, mut warnings }) => {
            let changed = started_with.differences(&settings);
            warnings.extend(changed.map(|name| format!("the change to {name} needs a restart")));
            line(Ok((host, restrictions)), warnings)
        }
        Err(error) => line(Err(format!("{error:#}")), Vec::new()),
    };
    if loaded.len() <= LOADED_BYTES_MAX {
        return loaded;
    }
    line(Err(format!("the files' definitions and errors exceed {LOADED_BYTES_MAX} bytes")), Vec::new())
}
