//! Connects a person to a shell on a terminal of a host. The clock moves only while that terminal's programs
//! do not wait for keys.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ovid_stepper::{Attention, wait_for_input};
use rustix::termios::{self, OptionalActions, Termios};

use super::shell_command;
use crate::{Console, Engine};

/// The person's side. A terminal passes on every key until this is dropped.
struct Keys<'a> {
    file: &'a File,
    /// `None` for a pipe or a file.
    settings: Option<Termios>,
    /// How often the end of the input has been typed.
    ends: u32,
}

/// Returns when the shell has exited.
pub(super) fn run(
    engine: &mut Engine,
    (host, name): (u32, &str),
    console: &Console,
    cancel: &AtomicBool,
) -> io::Result<()> {
    let keyboard =
        engine.stepper(host).ok_or_else(|| io::Error::other("its host is down"))?.open_keyboard()?;
    console.say(&format!("This shell is on {name}, in a copy of the run. Time stands still while you type. Leave with `exit` or Ctrl-]."));
    let (input, mut screen) = console.files();
    let mut keys = Keys::new(input)?;
    let mut command = shell_command(&format!("exec <>{} >&0 2>&0; {START}", keyboard.path()));
    let kind = keys.settings.as_ref().map_or("dumb", |_| "xterm");
    let variables = [("TERM", kind), ("OVID_PROMPT", &format!("{name}$ ")), ("PAGER", "cat")];
    command.environment = variables.map(|(name, value)| (name.into(), value.into())).into();
    let number = engine.execute(host, &command).map_err(io::Error::other)?;
    let (mut typed, mut busy_until) = (Some(Vec::new()), engine.now());
    loop {
        if let Some(typed) = typed.take() {
            if typed.contains(&ESCAPE) {
                return screen.write_all(b"\r\n");
            }
            // A program that also waits for a socket needs time for the answer to a line.
            if typed.iter().any(|key| b"\r\n".contains(key)) {
                busy_until = engine.now() + ANSWER_TIME;
            }
            if let Some(stepper) = engine.wake(host) {
                stepper.press_keys(&keyboard, &typed, keys.window());
            }
        }
        let mut output = Vec::new();
        let end = engine.now() + ANSWER_TIME;
        let code =
            engine.follow_command((host, number), end, cancel, &mut output).map_err(io::Error::other)?;
        output.extend(keyboard.take_output());
        if keys.settings.is_none() {
            output.retain(|&byte| byte != b'\r');
        }
        screen.write_all(&output)?;
        if code.is_some() {
            return Ok(());
        } else if !output.is_empty() {
            // A writer may wait for room.
            engine.wake(host);
        }
        let is_waiting = match engine.stepper(host).map(|it| it.attention(&keyboard)) {
            Some(Attention::Full) => true,
            Some(Attention::Divided) => engine.now() >= busy_until,
            _ => false,
        };
        typed = keys.read(is_waiting || engine.next_due().is_none(), cancel)?;
    }
}

impl<'a> Keys<'a> {
    fn new(file: &'a File) -> io::Result<Self> {
        let settings = termios::tcgetattr(file).ok();
        if let Some(mut raw) = settings.clone() {
            raw.make_raw();
            termios::tcsetattr(file, OptionalActions::Now, &raw)?;
        }
        Ok(Self { file, settings, ends: 0 })
    }

    /// Its rows and columns.
    fn window(&self) -> (u16, u16) {
        termios::tcgetwinsize(self.file)
            .ok()
            .filter(|it| it.ws_col > 0)
            .map_or((24, 200), |it| (it.ws_row, it.ws_col))
    }

    /// Blocks if keys are awaited. Only then does a script give its next line, so that it repeats exactly.
    fn read(&mut self, are_awaited: bool, cancel: &AtomicBool) -> io::Result<Option<Vec<u8>>> {
        let is_script = self.settings.is_none();
        if !are_awaited && (is_script || !wait_for_input(self.file, Duration::ZERO)) {
            return Ok(None);
        }
        let mut keys = Vec::new();
        while keys.last().is_none_or(|&key| is_script && key != ENTER) && keys.len() < LINE_BYTES_MAX {
            if cancel.load(std::sync::atomic::Ordering::Relaxed) {
                return Ok(None);
            } else if !wait_for_input(self.file, CANCEL_PERIOD) {
                continue;
            }
            let mut buffer = [0; 256];
            match self.file.read(&mut buffer[..if is_script { 1 } else { 256 }])? {
                0 if !keys.is_empty() => keys.push(ENTER),
                1 if is_script && buffer[0] == b'\n' => keys.push(ENTER),
                0 => {
                    self.ends += 1;
                    return Ok(Some(vec![if self.ends > ENDS_MAX { ESCAPE } else { END }]));
                }
                count => keys.extend(&buffer[..count]),
            }
        }
        Ok(Some(keys))
    }
}

impl Drop for Keys<'_> {
    fn drop(&mut self) {
        if let Some(settings) = &self.settings {
            // A terminal that has hung up needs no settings.
            let _ = termios::tcsetattr(self.file, OptionalActions::Now, settings);
        }
    }
}

/// A shell that is not interactive may drop `PS1`.
const START: &str =
    r#"export PS1="$OVID_PROMPT"; command -v bash >/dev/null && exec bash --norc -i; exec /bin/sh -i"#;
const ANSWER_TIME: Duration = Duration::from_millis(200);
const CANCEL_PERIOD: Duration = Duration::from_millis(50);
const LINE_BYTES_MAX: usize = 1024;
/// Ctrl-D ends each of several nested programs, unless one ignores it.
const ENDS_MAX: u32 = 8;
const ENTER: u8 = b'\r';
const END: u8 = 4;
/// Ctrl-].
const ESCAPE: u8 = 0x1d;
