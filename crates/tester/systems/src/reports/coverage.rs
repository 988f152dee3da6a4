//! Which of the user's lines the seeds have reached: for the summary, for `--merge`, and in LCOV's format.

use std::fmt::Write as _;
use std::path::{Component, Path, PathBuf};

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::plural;
use ovid_search::Reached;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Reach {
    /// The lines that have code, and those of them that have run.
    lines: usize,
    reached: usize,
    /// For each seed that was the first to reach some lines, their number.
    new_lines: SortedMap<u64, usize>,
    /// Left out of a report that is neither a shard's nor written with `--coverage`.
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    files: SortedMap<String, Lines>,
    #[serde(default, skip_serializing_if = "SortedSet::is_empty")]
    omissions: SortedSet<String>,
    /// Whether the seeds ran with `--coverage`. Otherwise Python and Java are missing.
    is_whole: bool,
}

/// The first seed that has reached each line. It is written as `3:1 4:7 9`, where the last is not reached.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
struct Lines(SortedMap<u32, Option<u64>>);

impl Reach {
    /// `None` if there is nothing to say. `folder` is that of the project, as the user has named it.
    pub(crate) fn new(reached: &Reached, first_seed: u64, folder: &Path, is_whole: bool) -> Option<Self> {
        let mut sources = Sources::new(folder);
        let mut reach = Self { is_whole, ..Self::default() };
        for lines in reached.lines.chunk_by(|one, next| one.file == next.file) {
            let Some(name) = sources.find(&lines[0].file) else { continue };
            let seed = |run: u64| first_seed.wrapping_add(run);
            reach.add(name, lines.iter().map(|it| (it.number, it.first_run.map(seed))));
        }
        reach.omissions.extend(reached.omissions.iter().filter(|_| is_whole).map(|&it| it.to_owned()));
        reach.count();
        (is_whole || reach.lines > 0).then_some(reach)
    }

    /// Adds another shard's.
    pub(crate) fn merge(&mut self, other: Self) {
        for (name, lines) in other.files {
            self.add(name, lines.0.into_iter());
        }
        self.omissions.extend(other.omissions);
        self.is_whole &= other.is_whole;
        self.count();
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub(crate) fn forget_files(&mut self) {
        self.files.clear();
    }

    pub(crate) fn title(&self) -> &'static str {
        if self.is_whole { "your lines reached" } else { "your compiled lines reached" }
    }

    /// A row of the summary. `seeds` are those that have run, in order.
    pub(crate) fn describe(&self, seeds: &[u64]) -> String {
        if self.lines == 0 {
            return "none were found. That needs the sources, and -g for C, C++ and Rust".to_owned();
        }
        let total = format!("{} of {} ({} %)", self.reached, self.lines, 100 * self.reached / self.lines);
        let Some((&last, _)) = self.new_lines.last_key_value().filter(|_| seeds.len() > 1) else {
            return total;
        };
        let later_half = &seeds[seeds.len() - seeds.len() / 2..];
        match later_half.iter().filter_map(|seed| self.new_lines.get(seed)).sum() {
            0 => format!("{total}; no seed after seed {last} has reached a new one"),
            count => format!(
                "{total}; the last {} still reached {}, so run more",
                plural(later_half.len(), "seed"),
                plural(count, "new one")
            ),
        }
    }

    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.omissions.iter().map(|it| format!("Note: {it}"))
    }

    /// A line that has been reached has the count 1.
    pub(crate) fn lcov(&self) -> String {
        let mut text = String::new();
        for (name, Lines(lines)) in &self.files {
            let _ = writeln!(text, "TN:\nSF:{}", name.replace(['\n', '\r'], "?"));
            for (number, seed) in lines {
                let _ = writeln!(text, "DA:{number},{}", u8::from(seed.is_some()));
            }
            let reached = lines.values().flatten().count();
            let _ = writeln!(text, "LF:{}\nLH:{reached}\nend_of_record", lines.len());
        }
        text
    }

    fn add(&mut self, name: String, lines: impl Iterator<Item = (u32, Option<u64>)>) {
        let Lines(known) = self.files.entry(name).or_default();
        for (number, seed) in lines {
            let first = known.entry(number).or_default();
            *first = first.iter().copied().chain(seed).min();
        }
    }

    fn count(&mut self) {
        self.new_lines.clear();
        for &seed in self.files.values().flat_map(|it| it.0.values().flatten()) {
            *self.new_lines.entry(seed).or_default() += 1;
        }
        self.lines = self.files.values().map(|it| it.0.len()).sum();
        self.reached = self.new_lines.values().sum();
    }
}

impl From<Lines> for String {
    fn from(Lines(lines): Lines) -> Self {
        let word = |(number, seed): (u32, Option<u64>)| {
            seed.map_or(number.to_string(), |it| format!("{number}:{it}"))
        };
        lines.into_iter().map(word).collect::<Vec<_>>().join(" ")
    }
}

impl TryFrom<String> for Lines {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let line = |word: &str| match word.split_once(':') {
            Some((number, seed)) => Ok((number.parse()?, Some(seed.parse()?))),
            None => Ok((word.parse()?, None)),
        };
        text.split_whitespace().map(line).collect::<Result<_, _>>().map(Self)
    }
}

/// Finds the project's files by the names that programs have for them.
struct Sources<'a> {
    folder: &'a Path,
    absolute: PathBuf,
    /// Relative to the folder, by their last parts. It is read on demand.
    index: Option<SortedMap<PathBuf, Vec<PathBuf>>>,
}

impl<'a> Sources<'a> {
    fn new(folder: &'a Path) -> Self {
        Self { folder, absolute: folder.canonicalize().unwrap_or_else(|_| folder.to_owned()), index: None }
    }

    /// The path from the user's working directory, or an absolute one outside the project. `None` if this
    /// machine lacks the file, as for a server that someone else has built.
    fn find(&mut self, name: &str) -> Option<String> {
        let path = match self.absolute.join(name).canonicalize() {
            Ok(real) => real.strip_prefix(&self.absolute).map_or_else(|_| real.clone(), Path::to_owned),
            Err(_) => self.only_match(Path::new(name))?,
        };
        Some(tidy(&self.folder.join(path)).to_string_lossy().into_owned())
    }

    /// The one file that a path can mean. Java's lacks the first folders, and that of an image or of
    /// `-trimpath` has others before the project's.
    fn only_match(&mut self, given: &Path) -> Option<PathBuf> {
        let index = self.index.get_or_insert_with(|| index_of(&self.absolute));
        let namesakes = index.get(Path::new(given.file_name()?))?;
        let mut longer = namesakes.iter().filter(|it| it.ends_with(given));
        let shorter = || namesakes.iter().filter(|it| given.ends_with(it)).max_by_key(|it| it.iter().count());
        longer.next().filter(|_| longer.next().is_none()).or_else(shorter).cloned()
    }
}

/// Hidden folders and the results of tests may have copies of the sources.
fn index_of(top: &Path) -> SortedMap<PathBuf, Vec<PathBuf>> {
    let (mut index, mut folders, mut count) = (SortedMap::<_, Vec<_>>::new(), vec![PathBuf::new()], 0);
    while let Some(folder) = folders.pop().filter(|_| count < ENTRIES_MAX) {
        for entry in std::fs::read_dir(top.join(&folder)).into_iter().flatten().flatten() {
            let (name, is_folder) = (entry.file_name(), entry.file_type().is_ok_and(|it| it.is_dir()));
            count += 1;
            if !is_folder {
                index.entry(PathBuf::from(&name)).or_default().push(folder.join(name));
            } else if !name.as_encoded_bytes().starts_with(b".")
                && !ovid_search::Results::is_store(&entry.path())
            {
                folders.push(folder.join(name));
            }
        }
    }
    index
}

fn tidy(path: &Path) -> PathBuf {
    path.components().filter(|it| *it != Component::CurDir).collect()
}

const ENTRIES_MAX: usize = 500_000;
