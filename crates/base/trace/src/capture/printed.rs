//! Turns what servers print into lines, and the lines into notes: published states, and other output.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::json::{self, Controls};
use super::message_text::first_chars;
use super::records::{Capture, Kind};
use super::{MASTER, note, omission};
use crate::{Event, What};

/// The lines of one process and stream whose first parts were read together. The last may be unfinished.
#[derive(Clone)]
pub(super) struct Chunk {
    pub(super) at_ns: u64,
    pub(super) server: i64,
    /// How often the server had been started.
    life: usize,
    pub(super) text: String,
}

/// The output of all servers in time order.
pub(super) fn chunks(capture: &Capture) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    let mut lives = SortedMap::new();
    let mut latest: SortedMap<(i64, usize, &str), usize> = SortedMap::new();
    for record in &capture.records {
        let Some(server) = record.server else { continue };
        let life = lives.entry(server).or_insert(0);
        *life += usize::from(record.event == Kind::Start);
        if record.event != Kind::Stderr {
            continue;
        }
        let key = (server, *life, record.stream.as_str());
        let mut text = record.text.as_str();
        if let Some(&index) = latest.get(&key).filter(|&&index| !chunks[index].text.ends_with('\n')) {
            let end = text.find('\n').map_or(text.len(), |newline| newline + 1);
            chunks[index].text += &text[..end];
            text = &text[end..];
        }
        if !text.is_empty() {
            latest.insert(key, chunks.len());
            chunks.push(Chunk { at_ns: record.at_ns, server, life: *life, text: text.to_owned() });
        }
    }
    chunks
}

/// The notes of `chunks`. The output in `wanted` stays even if it is in the part that they omit.
pub(super) fn notes_including(capture: &Capture, chunks: &[Chunk], wanted: &[Chunk]) -> Vec<Event> {
    let mut events = notes(capture, chunks);
    if events.iter().any(|event| event.server == MASTER) {
        let kept: SortedSet<_> = events.iter().map(|event| (event.at_ns, event.server.clone())).collect();
        events.extend(notes(capture, wanted).into_iter().filter(|event| {
            matches!(&event.what, What::Note { text } if text.starts_with("stderr: "))
                && !kept.contains(&(event.at_ns, event.server.clone()))
        }));
    }
    events
}

/// A `state:` note for each change of a published state, and `stderr:` notes for all other lines.
fn notes(capture: &Capture, chunks: &[Chunk]) -> Vec<Event> {
    let mut outputs: SortedMap<i64, Output> = SortedMap::new();
    let mut changes: SortedMap<i64, Notes<Vec<Rc<Field>>>> = SortedMap::new();
    let mut states: SortedMap<(i64, usize), Vec<Rc<Field>>> = SortedMap::new();
    let mut previous = SortedMap::new();
    for chunk in chunks {
        for line in chunk.text.split_terminator('\n').map(|line| line.trim_end_matches('\r')) {
            if let Some(fields) = published(line) {
                previous.remove(&chunk.server);
                let state = states.entry((chunk.server, chunk.life)).or_default();
                if update(state, &fields) {
                    changes.entry(chunk.server).or_default().push(chunk.at_ns, state.clone());
                }
            } else {
                let before = previous.insert(chunk.server, (chunk, line));
                outputs.entry(chunk.server).or_default().add(chunk, line, before);
            }
        }
    }
    let mut events = Vec::new();
    for (server, Output { notes, .. }) in outputs {
        let name = capture.name(server);
        events.extend(notes.remark(&format!("chunks of server {name}'s output")));
        for (at_ns, text) in notes.head.iter().chain(&notes.tail) {
            let text = text.trim_end();
            events.extend((!text.is_empty()).then(|| note(*at_ns, &name, format!("stderr: {text}"))));
        }
    }
    for (server, mut notes) in changes {
        let name = capture.name(server);
        if let Some(remark) = notes.remark(&format!("changes of server {name}'s state")) {
            // The state is unknown in the gap, so the last one before it must not remain on display.
            let index = notes.head.partition_point(|(at_ns, _)| *at_ns < remark.at_ns);
            notes.head.insert(index, (remark.at_ns, Vec::new()));
            events.push(remark);
        }
        let kept = notes.head.iter().chain(&notes.tail);
        events.extend(kept.map(|(at_ns, state)| note(*at_ns, &name, format!("state: {}", encode(state)))));
    }
    events
}

/// The first and the last notes of one topic and server, with their times.
#[derive(Default)]
struct Notes<T> {
    head: Vec<(u64, T)>,
    tail: VecDeque<(u64, T)>,
    omitted: usize,
    first_omitted_ns: Option<u64>,
}

impl<T> Notes<T> {
    fn push(&mut self, at_ns: u64, note: T) {
        if self.head.len() < NOTES_MAX / 2 {
            self.head.push((at_ns, note));
            return;
        }
        if self.tail.len() == NOTES_MAX / 2 {
            self.omitted += 1;
            self.first_omitted_ns = self.first_omitted_ns.or(self.tail.pop_front().map(|(at_ns, _)| at_ns));
        }
        self.tail.push_back((at_ns, note));
    }

    fn remark(&self, what: &str) -> Option<Event> {
        Some(omission(self.first_omitted_ns?, &format!("{} {what} are not shown.", self.omitted)))
    }
}

#[derive(Default)]
struct Output {
    notes: Notes<String>,
    last_note_chars: usize,
}

impl Output {
    /// Adds a line to the last note if it continues the previous line, as in a stack trace.
    fn add(&mut self, chunk: &Chunk, mut line: &str, previous: Option<(&Chunk, &str)>) {
        let chars = line.chars().count();
        if let Some((before, line_before)) = previous
            && let is_indented = [line, line_before].iter().any(|line| line.starts_with(char::is_whitespace))
            && before.life == chunk.life
            && chunk.at_ns - before.at_ns <= if is_indented { GAP_NS } else { 0 }
            && self.last_note_chars + chars < NOTE_CHARS_MAX
            && let Some((_, text)) = self.notes.tail.back_mut().or(self.notes.head.last_mut())
        {
            text.extend(["\n", line]);
            self.last_note_chars += 1 + chars;
            return;
        }
        for _ in 0..chars.div_ceil(NOTE_CHARS_MAX).max(1) {
            let part = first_chars(line, NOTE_CHARS_MAX);
            self.notes.push(chunk.at_ns, part.to_owned());
            self.last_note_chars = part.chars().count();
            line = &line[part.len()..];
        }
    }
}

/// A field of a published state. All states with the same value share it, so it is encoded only once.
struct Field {
    name: String,
    value: String,
    /// The field as JSON and its number of characters, by how often the length limit has been halved.
    encoded: OnceCell<Vec<OnceCell<(String, usize)>>>,
}

/// The fields of a line `{"state": {...}}`. `None` for any other line.
fn published(line: &str) -> Option<Vec<(String, &str)>> {
    line.trim_start().strip_prefix('{')?;
    let members = json::members(line, Controls::Rejected)?;
    let (_, state) = members.last()?;
    let is_state = state.starts_with('{') && members.iter().all(|(key, _)| key == "state");
    json::members(state, Controls::Rejected).filter(|_| is_state)
}

/// Merges published fields into a state, and returns whether it has changed.
fn update(state: &mut Vec<Rc<Field>>, fields: &[(String, &str)]) -> bool {
    let shortened = || fields.iter().map(|(name, value)| (first_chars(name, NAME_CHARS_MAX), *value));
    // A repeated name keeps its first place and its last value.
    let mut latest = SortedMap::new();
    latest.extend(shortened());
    let mut has_changed = false;
    for (name, _) in shortened() {
        let Some(value) = latest.remove(name) else { continue };
        let value = json::string(value).unwrap_or_else(|| json::normalize(value));
        let field = Rc::new(Field { name: name.to_owned(), value, encoded: OnceCell::new() });
        match state.iter().position(|old| old.name == name) {
            Some(index) if state[index].value != field.value => state[index] = field,
            None if state.len() < FIELDS_MAX => state.push(field),
            _ => continue,
        }
        has_changed = true;
    }
    has_changed
}

/// JSON that fits into a note. Long values lose their middle; a checksum of it keeps a change visible.
fn encode(state: &[Rc<Field>]) -> String {
    let fields = |halvings| state.iter().map(move |field| field.encoded(halvings));
    let fits =
        |&halvings: &usize| fields(halvings).map(|(_, chars)| chars + 2).sum::<usize>() <= NOTE_CHARS_MAX;
    let halvings = (0..HALVINGS_MAX).find(fits).unwrap_or(HALVINGS_MAX);
    format!("{{{}}}", fields(halvings).map(|(text, _)| text.as_str()).collect::<Vec<_>>().join(", "))
}

impl Field {
    fn encoded(&self, halvings: usize) -> &(String, usize) {
        self.encoded.get_or_init(|| vec![OnceCell::new(); HALVINGS_MAX + 1])[halvings].get_or_init(|| {
            let (kept, chars) = (NOTE_CHARS_MAX >> halvings, self.value.chars().count());
            let value = if halvings == 0 || chars <= 2 * kept {
                json::quote(&self.value)
            } else {
                let (head, rest) = self.value.split_at(first_chars(&self.value, kept).len());
                let (middle, tail) = rest.split_at(first_chars(rest, chars - 2 * kept).len());
                let checksum = BuildHasherDefault::<DefaultHasher>::new().hash_one(middle) >> 32;
                json::quote(&format!("{head} …{checksum:08x}… {tail}"))
            };
            let text = format!("{}: {value}", json::quote(&self.name));
            let chars = text.chars().count();
            (text, chars)
        })
    }
}

/// An indented line that follows within this time joins the same note.
const GAP_NS: u64 = 20_000_000;
/// The page shows 4,000 characters.
const NOTE_CHARS_MAX: usize = 3900;
const HALVINGS_MAX: usize = NOTE_CHARS_MAX.ilog2() as usize;
/// Of each topic, for each server.
const NOTES_MAX: usize = 2000;
const FIELDS_MAX: usize = 24;
const NAME_CHARS_MAX: usize = 40;
