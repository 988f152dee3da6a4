//! Lets another process step a program. The labs' master, which is written in Python, uses this.
//!
//! Each request is a line with the time in nanoseconds. The reply has these lines, of which only the last is
//! always present:
//!
//! ```text
//! refused TEXT | leak TEXT     a new notice
//! ports                        the program may have opened or closed a port
//! congested                    the program needs a step when a peer reads from it
//! disk                         the program is about to change a file, or waits for a sync
//! datagrams                    the program has sent a UDP datagram
//! printed                      the program has written to standard output or standard error
//! status N                     the first process has exited with status N, or by signal -N
//! step NOW DEADLINE DIGEST     DEADLINE is `-` if the program only waits for input, or `end` if it is gone
//! ```
//!
//! Starting the program produces the same kind of reply, with `started` as the last line. On an error, the
//! last line of any reply is `unavailable TEXT`, `unstartable TEXT` or `failed TEXT` instead. The program is
//! killed when the request stream ends.
//!
//! The reply to each of the other requests is any number of lines `text TEXT`, and then `done`.
//!
//! ```text
//! input TEXT                   appends a line to the program's standard input
//! calendar NANOSECONDS         sets the calendar this far ahead of the true time
//! disk full | disk free        whether writes that lengthen a file fail
//! sync                         makes all changes to files durable
//! power-off                    kills the program, and replies with the changes to files that are lost
//! waits                        what each thread waits for
//! cores PREFIX                 writes core files, and replies with their paths, or with `error: ...`
//! stacks                       makes the program print its stacks in the next steps
//! ```

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::io::{self, BufRead, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use crate::{Error, Notice, Program, Step, Stepper, Stream};

/// Starts `program` and steps it on request, until it exits or the requests end. Its output goes to this
/// process's standard output and standard error.
pub fn serve(program: &Program, requests: impl BufRead, mut replies: impl Write) -> io::Result<()> {
    let mut stepper = match Stepper::start(program) {
        Ok(stepper) => stepper,
        Err(error) => return replies.write_all(failure(&error).as_bytes()),
    };
    replies.write_all(b"started\n")?;
    let mut reported = BTreeSet::new();
    for request in requests.lines() {
        let request = request?;
        let Ok(now_ns) = request.parse() else {
            let reply: String =
                answer(&mut stepper, &request)?.iter().map(|text| line("text", text)).collect();
            replies.write_all((reply + "done\n").as_bytes())?;
            continue;
        };
        let result = stepper.step(now_ns);
        let mut reply = String::new();
        for notice in stepper.notices().iter().filter(|&notice| reported.insert(notice.clone())) {
            reply += &line(if matches!(notice, Notice::Refused(_)) { "refused" } else { "leak" }, notice);
        }
        let is_over = result.as_ref().map_or(true, |step| step.exit.is_some());
        match result {
            Ok(step) => {
                print_output(&step);
                describe(&step, &mut reply);
            }
            Err(error) => reply += &failure(&error),
        }
        replies.write_all(reply.as_bytes())?;
        if is_over {
            break;
        }
    }
    stepper.kill()
}

fn answer(stepper: &mut Stepper, request: &str) -> io::Result<Vec<String>> {
    match request.split_once(' ').unwrap_or((request, "")) {
        ("input", text) => stepper.push_input(format!("{text}\n").as_bytes()),
        ("calendar", offset_ns) => stepper.set_calendar_offset(offset_ns.parse().map_err(io::Error::other)?),
        ("disk", state) => stepper.set_disk_full(state == "full"),
        ("sync", _) => stepper.sync_all(),
        ("power-off", _) => return stepper.power_off(),
        ("waits", _) => return Ok(stepper.waits()),
        ("cores", prefix) => {
            return Ok(match stepper.write_cores(prefix.as_ref()) {
                Ok(paths) => paths.iter().map(|path| path.display().to_string()).collect(),
                Err(error) => vec![format!("error: {error}")],
            });
        }
        ("stacks", _) => stepper.request_stacks(),
        _ => return Err(io::Error::other(format!("unknown request {request:?}"))),
    }
    Ok(Vec::new())
}

fn print_output(step: &Step) {
    for output in &step.output {
        // A full disk or a closed pipe loses the output, as it would if the program wrote there itself.
        let _ = match output.stream {
            Stream::Out => io::stdout().write_all(&output.bytes).and_then(|()| io::stdout().flush()),
            Stream::Error => io::stderr().write_all(&output.bytes),
        };
    }
}

fn describe(step: &Step, reply: &mut String) {
    if step.may_have_changed_ports {
        reply.push_str("ports\n");
    }
    if step.is_congested {
        reply.push_str("congested\n");
    }
    if step.is_using_disk {
        reply.push_str("disk\n");
    }
    if step.has_sent_datagrams {
        reply.push_str("datagrams\n");
    }
    if !step.output.is_empty() {
        reply.push_str("printed\n");
    }
    reply.extend(step.first_exit.map(status));
    let deadline = match step.deadline_ns {
        _ if step.exit.is_some() => "end".to_owned(),
        Some(deadline_ns) => deadline_ns.to_string(),
        None => "-".to_owned(),
    };
    let _ = writeln!(reply, "step {} {deadline} {:x}", step.now_ns, step.digest);
}

pub(crate) fn status(status: ExitStatus) -> String {
    line("status", status.code().or(status.signal().map(|signal| -signal)).unwrap_or(1))
}

pub(crate) fn failure(error: &Error) -> String {
    match error {
        Error::Unavailable(why) => line("unavailable", why),
        Error::Start(_) => line("unstartable", error),
        _ => line("failed", error),
    }
}

/// Formats one line of a reply. The text may contain a path that the program chose, and a newline in that
/// path must not start another line.
fn line(kind: &str, text: impl Display) -> String {
    format!("{kind} {}\n", text.to_string().replace(char::is_control, "?"))
}
