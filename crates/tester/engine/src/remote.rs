//! Lets the labs' master drive an engine from its own process; `master/ovid_master/virtual_time/` is the
//! other side.
//!
//! Each line of the input is a JSON array of requests. A request is an array of a name, a host and arguments;
//! [`Server::answer`] and the module [`requests`] list them. The reply is one line with the `result` of the
//! last request, the `now_us` and the `hash` of the run, and the `events` since the last reply. Byte strings
//! and paths are Latin-1.
//!
//! One process can serve several masters in turn. Each makes all its requests as if it were the first, and a
//! [`Journal`] skips those that it has in common with an earlier one.

mod debugging;
mod latin1;
mod quorum;
mod requests;
mod shelf;
mod stops;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::rc::Rc;

use serde_json::{Value, json};

use self::latin1::path_of;
use self::requests::{Answer, Master, State};
pub use self::shelf::Shelf;
use crate::{CallLog, Engine, Journal, Record, Settings};

struct Server {
    shelf: Option<Shelf>,
    run: Option<Run>,
    /// Those of the last run. The grader checks their size after the master has ended.
    files: Vec<crate::Files>,
    /// It depends on the length of the script, so it must not keep two runs from sharing their start.
    steps_max: Rc<Cell<u64>>,
    /// What has happened since the last reply.
    reply: Answer,
}

struct Run {
    journal: Journal,
    state: State,
    /// The master appends to this file too.
    record: Option<File>,
}

/// Serves requests until they end, and then kills the programs. Without a shelf, runs share nothing.
pub fn serve(shelf: Option<Shelf>, requests: impl BufRead, mut replies: impl Write) -> io::Result<()> {
    let mut server =
        Server { shelf, run: None, files: Vec::new(), steps_max: Rc::default(), reply: Answer::default() };
    for line in requests.lines() {
        for request in serde_json::from_str::<Vec<Vec<Value>>>(&line?)? {
            server.answer(request)?;
        }
        let Answer { result, now_us, hash, events, .. } = &mut server.reply;
        let reply = json!({"result": result.take(), "now_us": now_us, "hash": hash, "events": std::mem::take(events)});
        replies.write_all(format!("{reply}\n").as_bytes())?;
    }
    // Leave the files for the grader's size check. The master or the grader deletes their folders.
    std::mem::forget(server.run.map(|run| run.journal.end()));
    Ok(())
}

impl Server {
    fn answer(&mut self, request: Vec<Value>) -> io::Result<()> {
        let name = request.first().and_then(Value::as_str).unwrap_or_default().to_owned();
        let invalid = || io::Error::other(format!("the master sent an invalid request: {name:?}"));
        match (&*name, request.get(2..).ok_or_else(invalid)?, &mut self.run) {
            // Runs with the same key are likely to start in the same way.
            ("begin", [Value::String(key), seed, steps], None) => {
                let (seed, steps_max) = seed.as_u64().zip(steps.as_u64()).ok_or_else(invalid)?;
                self.files.clear();
                let engine = Engine::new(Settings { seed, shares_cpu: true, steps_max });
                let journal = match &mut self.shelf {
                    Some(kept) => kept.lend(&format!("{seed} {key}"), engine)?,
                    None => Journal::without_file(engine, None),
                };
                self.steps_max.set(steps_max);
                self.run = Some(Run { journal, state: State::default(), record: None });
            }
            ("record", [path], Some(run)) => {
                run.record = Some(File::options().append(true).open(path_of(path).ok_or_else(invalid)?)?);
                run.journal.call((), |engine| engine.network().set_record(Record::in_memory()));
            }
            ("log_calls", [folder], Some(run)) => {
                let folder = path_of(folder).ok_or_else(invalid)?;
                // The log would lack whatever the journal skips.
                run.journal.leave().map_err(io::Error::other)?;
                run.journal.try_call((), move |engine| {
                    let log =
                        CallLog::create(&folder, CallLog::LAB_BYTES_MAX, |host| format!("server-{host}"));
                    log.map(|log| engine.log_calls(log))
                })?;
            }
            // The master of 0.4.0 names the folders that a host can change. Its real files stay as they are.
            ("folder", [_], Some(_)) => {}
            // Later runs are likely to differ from here on.
            ("save", [], Some(run)) => {
                if let Err(error) = run.journal.save() {
                    log::debug!("engine: cannot save the run why={error}");
                }
            }
            ("end", [], Some(run)) => {
                self.files = run.journal.end();
                self.run = None;
            }
            (_, _, Some(run)) => {
                if name == "console" || name == "stop_at" {
                    // What a person does cannot be repeated, and a snapshot has no stop.
                    run.journal.leave().map_err(io::Error::other)?;
                }
                let (state, steps_max) = (run.state.clone(), Rc::clone(&self.steps_max));
                let (key, advances) = (request.clone(), Cell::new(None));
                let answer = run.journal.try_call(key, move |engine| {
                    engine.set_steps_max(steps_max.get());
                    Master::new(engine, state.clone(), &advances).answer(&request).map(Some).ok_or(())
                });
                let Some(mut answer) = answer.map_err(|()| invalid())? else {
                    return run.journal.leave().map_err(io::Error::other);
                };
                run.journal.count_output(answer.bytes);
                run.record.iter().try_for_each(|mut file| file.write_all(&answer.record))?;
                run.state = std::mem::take(&mut answer.state);
                answer.events.splice(0..0, std::mem::take(&mut self.reply.events));
                self.reply = answer;
            }
            _ => return Err(invalid()),
        }
        Ok(())
    }
}
