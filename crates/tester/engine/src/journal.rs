//! Lets a run continue from the last moment that it has in common with the previous one.
//!
//! A [`Snapshot`] copies the programs, but not the code that drives them, such as a workload and its tasks.
//! That code is deterministic, so it simply runs again from its beginning. As long as it makes the same calls
//! as before, the journal returns the recorded results, and no program runs. At the first call that differs,
//! the journal restores the latest snapshot before it, carries out the calls in between, and saves the run
//! there for the next time.
//!
//! **Invariant.** The driver touches the engine and the hosts' files only inside a call.

use std::any::Any;
use std::cell::RefCell;
use std::convert::Infallible;
use std::hash::Hash;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fmt, fs, io};

use ovid_agent::time::Time;

use crate::numbers::hash;
use crate::{Engine, Event, Files, Record, Snapshot};

/// An engine that can be rewound. Its clones share one run.
#[derive(Clone)]
pub struct Journal(Rc<RefCell<State>>);

/// A run could not continue from a snapshot, and has to be repeated without one.
#[derive(Clone, Debug)]
pub struct RewindError(String);

type Onlooker = Box<dyn Fn(&mut Engine)>;

struct State {
    onlooker: Rc<RefCell<Option<Onlooker>>>,
    /// `None` while the run repeats the entries, and after an error.
    engine: Option<Engine>,
    /// The folder for the snapshots' copies of the record.
    store: Option<PathBuf>,
    /// The file of the current run's record.
    record: PathBuf,
    now: Time,
    entries: Vec<Entry>,
    /// The number of entries that the current run has made or repeated.
    place: usize,
    /// The programs' output in those entries.
    output_bytes: usize,
    /// The most output that any run has recorded.
    recorded_bytes: usize,
    is_recording: bool,
    checkpoints: Vec<Checkpoint>,
    error: Option<RewindError>,
}

struct Entry {
    key: u64,
    /// Returns whether it has succeeded.
    action: Box<dyn Fn(&mut Engine) -> bool>,
    result: Box<dyn Any>,
    /// The time and the digest of the run after the call.
    after: (Time, u64),
}

struct Checkpoint {
    /// The number of entries before it.
    place: usize,
    snapshot: Snapshot,
    record: Option<Record>,
    record_file: PathBuf,
    /// Whether the driver has asked for it.
    is_requested: bool,
}

impl Journal {
    /// Without `store`, it records no calls and cannot be rewound.
    pub fn new(engine: Engine, record: &Path, store: Option<PathBuf>) -> io::Result<Self> {
        engine.network().set_record(Record::open(record)?);
        let journal = Self::without_file(engine, store);
        record.clone_into(&mut journal.0.borrow_mut().record);
        Ok(journal)
    }

    /// For a run whose record, if it gets one, is in memory.
    pub(crate) fn without_file(engine: Engine, store: Option<PathBuf>) -> Self {
        let (record, entries, place, output_bytes, checkpoints, error) = Default::default();
        Self(Rc::new(RefCell::new(State {
            now: engine.now(),
            engine: Some(engine),
            is_recording: store.is_some(),
            store,
            record,
            entries,
            place,
            output_bytes,
            recorded_bytes: 0,
            onlooker: Rc::default(),
            checkpoints,
            error,
        })))
    }

    pub fn now(&self) -> Time {
        self.0.borrow().now
    }

    /// Carries out an action, or returns its result from the previous run. `key` must cover whatever the
    /// action captures that can differ between runs. After a [`RewindError`], the result is the default.
    #[track_caller]
    pub fn call<T: Clone + Default + 'static>(
        &self,
        key: impl Hash,
        action: impl Fn(&mut Engine) -> T + 'static,
    ) -> T {
        let Ok(result) = self.try_call(key, move |engine| Ok::<_, Infallible>(action(engine)));
        result
    }

    /// Like [`Journal::call`]. Nothing is recorded from the first error on.
    #[track_caller]
    pub fn try_call<T: Clone + Default + 'static, E>(
        &self,
        key: impl Hash,
        action: impl Fn(&mut Engine) -> Result<T, E> + 'static,
    ) -> Result<T, E> {
        let (state, caller) = (&mut *self.0.borrow_mut(), Location::caller());
        let key = if state.is_recording { hash(&(caller, key)) } else { 0 };
        if let Some(result) = state.repeat(key) {
            return Ok(result);
        }
        let Some(engine) = state.resume() else { return Ok(T::default()) };
        let (result, after) = (action(engine), (engine.now(), engine.digest()));
        state.now = after.0;
        state.is_recording &= state.place < ENTRIES_MAX && state.output_bytes < OUTPUT_BYTES_MAX;
        match &result {
            Ok(result) if state.is_recording => {
                let action = Box::new(move |engine: &mut Engine| action(engine).is_ok());
                state.entries.push(Entry { key, action, result: Box::new(result.clone()), after });
                state.place += 1;
            }
            _ => state.is_recording = false,
        }
        result
    }

    /// From now on, [`Journal::advance`] calls `look` between two steps. It must not affect the run.
    pub fn set_onlooker(&self, look: impl Fn(&mut Engine) + 'static) {
        self.0.borrow().onlooker.replace(Some(Box::new(look)));
    }

    /// Runs until something happens, and returns the events. There are none if the time has reached `end`.
    pub fn advance(&self, end: Time, is_watching: bool) -> Result<Vec<(Time, u32, Event)>, RewindError> {
        let onlooker = Rc::clone(&self.0.borrow().onlooker);
        let events = self.call((end.as_nanos(), is_watching), move |engine| {
            engine.set_watching(is_watching);
            let mut events = Vec::new();
            while events.is_empty() && engine.advance(end) {
                events.extend(std::iter::from_fn(|| engine.take_event()));
                if let Some(look) = &*onlooker.borrow() {
                    look(engine);
                }
            }
            events
        });
        for (_, _, event) in &events {
            if let Event::Output(_, bytes)
            | Event::CommandOutput(_, _, bytes)
            | Event::Report(_, bytes)
            | Event::RedirectedErrors(_, bytes) = event
            {
                self.count_output(bytes.len());
            }
        }
        self.0.borrow().error.clone().map_or(Ok(events), Err)
    }

    /// Saves the run here. Later runs must make the same calls up to the first such point. If it fails, the
    /// journal cannot be rewound.
    pub fn save(&self) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        if !state.is_recording || state.engine.is_none() {
            return Ok(());
        }
        state.save(true).inspect_err(|_| state.is_recording = false)
    }

    /// Ends the recording. The programs run, and the hosts' files are up to date and may be used freely.
    pub fn leave(&self) -> Result<(), RewindError> {
        let state = &mut *self.0.borrow_mut();
        state.resume();
        state.is_recording = false;
        state.error.clone().map_or(Ok(()), Err)
    }

    /// Whether there is a snapshot.
    pub fn is_saved(&self) -> bool {
        !self.0.borrow().checkpoints.is_empty()
    }

    /// Whether the run has so far only repeated the previous one.
    pub fn is_repeating(&self) -> bool {
        let state = self.0.borrow();
        state.engine.is_none() && state.error.is_none()
    }

    /// Ends the run, and begins another one with its own record.
    pub fn rewind(&self, record: &Path) {
        let state = &mut *self.0.borrow_mut();
        (state.engine, state.record, state.now) = (None, record.to_owned(), Time::ZERO);
        (state.place, state.output_bytes, state.is_recording, state.error) = (0, 0, true, None);
    }

    /// Ends the run, and returns its [`Engine::files_in_own_folders`].
    pub(crate) fn end(&self) -> Vec<Files> {
        let files = self.0.borrow().engine.as_ref().map(Engine::files_in_own_folders);
        self.rewind(Path::new(""));
        files.unwrap_or_default()
    }

    /// Counts the size of a call's result. The recording ends at a limit.
    pub(crate) fn count_output(&self, bytes: usize) {
        let state = &mut *self.0.borrow_mut();
        state.output_bytes += bytes;
        state.recorded_bytes = state.recorded_bytes.max(state.output_bytes.min(OUTPUT_BYTES_MAX));
    }

    /// The memory and the disk space that it takes at most.
    pub(crate) fn bytes(&self) -> u64 {
        let state = self.0.borrow();
        state.recorded_bytes as u64 + state.checkpoints.iter().map(|it| it.snapshot.bytes).sum::<u64>()
    }
}

impl State {
    fn repeat<T: Clone + 'static>(&mut self, key: u64) -> Option<T> {
        let entry = self.entries.get(self.place).filter(|entry| entry.key == key && self.engine.is_none())?;
        let result = entry.result.downcast_ref::<T>()?.clone();
        (self.now, self.place) = (entry.after.0, self.place + 1);
        Some(result)
    }

    /// The engine at the current place, unless it cannot be restored.
    fn resume(&mut self) -> Option<&mut Engine> {
        if self.engine.is_none() && self.error.is_none() {
            self.entries.truncate(self.place);
            self.checkpoints.retain(|checkpoint| checkpoint.place <= self.place);
            self.error = self.catch_up().err().map(|error| RewindError(error.to_string()));
        }
        self.engine.as_mut()
    }

    fn catch_up(&mut self) -> io::Result<()> {
        let from =
            self.checkpoints.last_mut().ok_or_else(|| io::Error::other("the runs start differently"))?;
        let mut engine = from.snapshot.restore()?;
        if let Some(record) = &mut from.record {
            engine.network().set_record(record.copy_to(&self.record)?);
        }
        log::debug!("engine: restored a snapshot at_ms={}", engine.now().as_nanos() / 1_000_000);
        let work = engine.work();
        for entry in &self.entries[from.place..] {
            if !(entry.action)(&mut engine) || (engine.now(), engine.digest()) != entry.after {
                return Err(io::Error::other("the programs did not repeat an earlier run"));
            }
        }
        let is_worthwhile = engine.work() - work >= STEPS_MIN;
        self.engine = Some(engine);
        if is_worthwhile && let Err(error) = self.save(false) {
            log::debug!("engine: cannot save the run why={error}");
        }
        Ok(())
    }

    fn save(&mut self, is_requested: bool) -> io::Result<()> {
        let (Some(engine), Some(store)) = (&mut self.engine, &self.store) else { return Ok(()) };
        if self.checkpoints.last().is_some_and(|last| last.place == self.place) {
            return Ok(());
        }
        if self.checkpoints.iter().filter(|it| it.place > 0).count() == SNAPSHOTS_MAX {
            // The first one serves all runs, and those that the driver has asked for serve most.
            self.checkpoints.remove(self.checkpoints.iter().position(|it| !it.is_requested).unwrap_or(1));
        }
        fs::create_dir_all(store)?;
        let record_file = store.join(format!("record-{}", self.place));
        let snapshot = engine.save()?;
        let record = engine.network().record().map(|it| it.copy_to(&record_file)).transpose()?;
        self.checkpoints.push(Checkpoint { place: self.place, snapshot, record, record_file, is_requested });
        Ok(())
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // A record in memory has no file.
        let _ = fs::remove_file(&self.record_file);
    }
}

impl fmt::Display for RewindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RewindError {}

const SNAPSHOTS_MAX: usize = 3;
/// A snapshot costs about as much as so many steps.
const STEPS_MIN: u64 = 300;
const ENTRIES_MAX: usize = 200_000;
const OUTPUT_BYTES_MAX: usize = 32 << 20;
