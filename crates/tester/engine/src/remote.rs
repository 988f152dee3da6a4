//! Lets the labs' master drive an engine from its own process; `master/ovid_master/virtual_time/` is the
//! other side.
//!
//! Each line of the input is a JSON array of [`Request`]s, and gets one line with a [`Reply`].
//!
//! One process can serve several masters in turn. Each makes all its requests as if it were the first, and a
//! [`Journal`] skips those that it has in common with an earlier one.

mod debugging;
mod latin1;
mod messages;
mod quorum;
mod requests;
mod shelf;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::rc::Rc;

use ovid_stepper::{Costs, Work};

use self::messages::{Reply, Request};
use self::requests::{Master, State};
pub use self::shelf::Shelf;
use crate::{CallLog, Engine, Journal, Record, Settings, StartupCache};

#[derive(Default)]
struct Server {
    shelf: Option<Shelf>,
    run: Option<Run>,
    /// Those of the last run. The grader checks their size after the master has ended.
    files: Vec<crate::Files>,
    /// It depends on the length of the script, so it must not keep two runs from sharing their start.
    steps_max: Rc<Cell<u64>>,
    /// What has happened since the last reply.
    reply: Reply,
    /// The work that a master has been told about.
    reported: Costs,
}

struct Run {
    journal: Journal,
    state: State,
    /// The master appends to this file too.
    record: Option<File>,
}

/// Serves requests until they end, and then kills the programs. Without a shelf, runs share nothing.
pub fn serve(shelf: Option<Shelf>, requests: impl BufRead, mut replies: impl Write) -> io::Result<()> {
    let mut server = Server { shelf, ..Server::default() };
    for line in requests.lines() {
        Work::RoundTrip.count();
        for request in serde_json::from_str::<Vec<Request>>(&line?)? {
            server.answer(request)?;
        }
        let mut reply = serde_json::to_vec(&server.reply)?;
        reply.push(b'\n');
        replies.write_all(&reply)?;
        server.reply.result.take();
        server.reply.events.clear();
    }
    // Leave the files for the grader's size check. The master or the grader deletes their folders.
    std::mem::forget(server.run.map(|run| run.journal.end()));
    Ok(())
}

impl Server {
    fn answer(&mut self, request: Request) -> io::Result<()> {
        let invalid = || io::Error::other("the master sent a request that does not fit the state of the run");
        match (request, &mut self.run) {
            (Request::Version, _) => self.reply.result = env!("CARGO_PKG_VERSION").into(),
            (Request::Costs, _) => {
                let earlier = std::mem::replace(&mut self.reported, Costs::so_far());
                self.reply.result = self.reported.since(&earlier).to_string().into();
            }
            (Request::Begin { key, seed, steps_max }, None) => {
                self.files.clear();
                let mut engine = Engine::new(Settings { seed, shares_cpu: true, steps_max });
                // A single run has too few starts to gain from snapshots, but must have the same hash seeds.
                engine.share_startups(
                    self.shelf.as_ref().map_or_else(|| StartupCache::new(0), Shelf::startups),
                );
                let journal = match &mut self.shelf {
                    Some(kept) => kept.lend(&format!("{seed} {key}"), engine)?,
                    None => Journal::without_file(engine, None),
                };
                self.steps_max.set(steps_max);
                self.run = Some(Run { journal, state: State::default(), record: None });
            }
            (Request::Record { path }, Some(run)) => {
                run.record = Some(File::options().append(true).open(path.path())?);
                run.journal.call((), |engine| engine.network().set_record(Record::in_memory()));
            }
            (Request::LogCalls { folder }, Some(run)) => {
                let folder = folder.path();
                // The log would lack whatever the journal skips.
                run.journal.leave().map_err(io::Error::other)?;
                run.journal.try_call((), move |engine| {
                    let log =
                        CallLog::create(&folder, CallLog::LAB_BYTES_MAX, |host| format!("server-{host}"));
                    log.map(|log| engine.log_calls(log))
                })?;
            }
            (Request::Save, Some(run)) => {
                if let Err(error) = run.journal.save() {
                    log::debug!("engine: cannot save the run why={error}");
                }
            }
            (Request::End, Some(run)) => {
                self.files = run.journal.end();
                self.run = None;
            }
            (request, Some(run)) => {
                if matches!(request, Request::Console | Request::StopAt { .. } | Request::BeginLineLog { .. })
                {
                    // What a person does cannot be repeated, and a snapshot has neither a stop nor a line
                    // log.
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
                run.state = answer.state;
                answer.reply.events.splice(0..0, std::mem::take(&mut self.reply.events));
                self.reply = answer.reply;
            }
            _ => return Err(invalid()),
        }
        Ok(())
    }
}
