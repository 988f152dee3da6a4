//! Formats stacks: all of them for a file, and the program's own frames for a terminal.

use std::collections::BTreeMap;

use ovid_agent::text::printable;
use ovid_stepper::{Backtrace, Frame, Runtime};

use super::{Look, STACKS_FILE};
use crate::engine::stacks::{Stacks, brief, grouped};

pub(super) fn whole(look: &Look, all: &[Stacks]) -> String {
    let mut lines = Vec::new();
    for stacks in all {
        lines.push(heading(look, stacks));
        for thread in &stacks.process.threads {
            lines.push(format!("  {} {}", thread.name, thread.state));
            for frame in &thread.frames {
                lines.push(format!("    {} in {}", frame.place, frame.function));
                lines.extend(frame.details.iter().map(|it| format!("        {it}")));
            }
        }
        lines.push(String::new());
    }
    printable(&lines.join("\n"), "\n").into_owned()
}

/// The host `focus` comes first, and gets the most room.
pub(super) fn summary(
    look: &Look,
    all: &[Stacks],
    focus: Option<u32>,
    is_paused: impl Fn(u32) -> bool,
) -> String {
    let of = |host| all.iter().filter(move |it| it.host == host);
    let mut hosts: Vec<_> = look.hosts.iter().filter(|it| look.features(it.number, focus)).collect();
    hosts.retain(|it| it.is_server || focus == Some(it.number) || of(it.number).next().is_some());
    hosts.sort_by_key(|it| focus != Some(it.number));
    let hidden = hosts.split_off(hosts.len().min(HOSTS_MAX));
    let (mut lines, mut tools) = (Vec::new(), BTreeMap::new());
    for host in &hosts {
        let room = match focus {
            Some(number) if number == host.number => LINES_MAX * 2 / 3,
            Some(_) => LINES_MAX / 3 / hosts.len(),
            None => LINES_MAX / hosts.len(),
        };
        lines.push(String::new());
        lines.extend(is_paused(host.number).then(|| format!("{} is paused.", host.name)));
        lines.extend(of(host.number).next().is_none().then(|| format!("{} is down.", host.name)));
        lines.extend(fitted(
            look,
            &of(host.number).collect::<Vec<_>>(),
            room.max(LINES_MIN),
            &format!("... more in {STACKS_FILE}"),
        ));
        for stacks in of(host.number) {
            // A lab's `server 0` is 0 on the command line.
            tools.entry(stacks.process.runtime).or_insert(host.name.rsplit(' ').next().unwrap_or_default());
        }
    }
    lines.extend((!hidden.is_empty()).then(|| format!("\n... and {} more hosts", hidden.len())));
    lines.push(String::new());
    lines.extend(tools.into_iter().map(|(runtime, host)| advice(runtime, host)));
    lines.join("\n")
}

/// The threads of one host. No file has those that do not fit, so they get twice the usual room.
pub(super) fn of_one_host(look: &Look, stacks: &[Stacks]) -> Vec<String> {
    fitted(look, &stacks.iter().collect::<Vec<_>>(), 2 * LINES_MAX, "... and more threads")
}

/// The start of a command's output, each line after a newline.
pub(super) fn excerpt(output: &[u8], file: &str) -> String {
    let text = String::from_utf8_lossy(output);
    let mut lines = text.lines();
    let mut shown: String =
        lines.by_ref().take(LINES_MAX).flat_map(|it| ["\n".to_owned(), cut(it, OUTPUT_COLUMNS)]).collect();
    let rest = lines.count();
    shown.extend((rest > 0).then(|| format!("\n... {rest} more lines in {file}")));
    shown
}

/// Gives up variables and outer frames before it gives up whole threads.
fn fitted(look: &Look, processes: &[&Stacks], room: usize, ellipsis: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for limits in [(8, 30), (6, 16), (4, 8), (3, 4), (3, 2), (2, 0), (1, 0)] {
        lines = processes.iter().flat_map(|stacks| of_process(look, stacks, limits)).collect();
        if lines.len() <= room {
            return lines;
        }
    }
    // End with a whole thread.
    lines.truncate(lines[..=room].iter().rposition(|it| !it.starts_with("    ")).unwrap_or(room));
    lines.push(format!("  {ellipsis}"));
    lines
}

fn of_process(look: &Look, stacks: &Stacks, limits: (usize, usize)) -> Vec<String> {
    let threads = &stacks.process.threads;
    let mut shown: Vec<_> = threads.iter().filter(|it| it.frames.iter().any(|frame| frame.is_own)).collect();
    if shown.is_empty() {
        shown.extend(threads.iter().take(if stacks.lacks_dump { usize::MAX } else { 1 }));
    }
    let has_users = |thread: &Backtrace| thread.frames.iter().any(is_users);
    let is_idle = |it: &Backtrace| !it.is_blocked && !ACTIVE.iter().any(|state| it.state.starts_with(state));
    shown.sort_by_key(|it| (!has_users(it), is_idle(it)));
    // The threads of packages must leave room for the user's variables.
    let of_packages = if shown.first().is_some_and(|it| has_users(it)) { (1, 0) } else { limits };
    let mut lines = vec![heading(look, stacks)];
    let mut seen = Vec::new();
    for (heading, thread) in grouped(shown.iter().copied()) {
        lines.push(format!("  {heading}"));
        lines.extend(of_thread(thread, if has_users(thread) { limits } else { of_packages }, &mut seen));
    }
    let others = threads.len() - shown.len();
    lines.extend((others > 0).then(|| format!("  and {others} with no frame of the program's own")));
    lines.iter().map(|it| cut(it, COLUMNS)).collect()
}

/// The user's frames get room and variables before those of packages. Many frames have the same variables,
/// which are left out once they have been `seen`.
fn of_thread<'a>(
    thread: &'a Backtrace,
    (frames_max, mut details_max): (usize, usize),
    seen: &mut Vec<&'a String>,
) -> Vec<String> {
    let own = thread.frames.iter().enumerate().filter(|(_, it)| it.is_own);
    let Some((first, _)) = own.clone().next() else {
        return thread.frames.iter().take(frames_max.min(3)).map(|it| format!("    {}", brief(it))).collect();
    };
    let (users, of_packages): (Vec<_>, Vec<_>) = own.partition(|(_, it)| is_users(it));
    let packages_max = if users.is_empty() { frames_max } else { PACKAGE_FRAMES_MAX };
    let chosen = users.into_iter().chain(of_packages.into_iter().take(packages_max)).take(frames_max);
    let callee = thread.frames[..first].iter().enumerate().next_back().filter(|_| frames_max > 1);
    let mut by_depth = BTreeMap::new();
    for (depth, frame) in callee.into_iter().chain(chosen) {
        let mut lines = vec![format!("    {}", brief(frame))];
        let new: Vec<_> = frame.details.iter().filter(|it| !seen.contains(it)).collect();
        let (shown, rest) = new.split_at(new.len().min(details_max));
        lines.extend(shown.iter().map(|it| format!("        {it}")));
        lines.extend(
            (!shown.is_empty() && !rest.is_empty()).then(|| format!("        ... {} more", rest.len())),
        );
        details_max -= shown.len();
        seen.extend(shown);
        by_depth.insert(depth, lines);
    }
    by_depth.into_values().flatten().collect()
}

fn is_users(frame: &Frame) -> bool {
    frame.is_own && !frame.is_in_package()
}

fn heading(look: &Look, Stacks { host, process, lacks_dump, failure }: &Stacks) -> String {
    let failure =
        failure.as_ref().map(|why| format!(", whose runtime has failed to show its stacks ({why})"));
    let remark = if let Some(failure) = &failure {
        failure.as_str()
    } else if *lacks_dump {
        ", whose runtime cannot show its stacks at this moment"
    } else if process.is_cut {
        ", which has more stacks than can be listed"
    } else {
        ""
    };
    format!("{}: `{}`, process {}{remark}", look.name(*host), process.name, process.id)
}

fn advice(runtime: Runtime, host: &str) -> String {
    let tool = match runtime {
        Runtime::Native => "For gdb",
        Runtime::Go => "For Delve, add --cores. For gdb",
        Runtime::Java => "For jdb or an IDE",
        Runtime::Python => "For pdb, call breakpoint() in the code. For debugpy",
        Runtime::Node => return "Node's inspector cannot attach. To see a variable, print it.".to_owned(),
    };
    format!("{tool}, add --attach {host}.")
}

fn cut(line: &str, columns: usize) -> String {
    line.char_indices().nth(columns).map_or_else(|| line.to_owned(), |(end, _)| format!("{}…", &line[..end]))
}

/// How the states of threads begin that are in the middle of their work.
const ACTIVE: [&str; 5] = ["is running", "runs", "syncs", "[runn", "[syscall"];
/// In a stack that has frames of the user's.
const PACKAGE_FRAMES_MAX: usize = 2;
const HOSTS_MAX: usize = 10;
const LINES_MAX: usize = 100;
const LINES_MIN: usize = 6;
const COLUMNS: usize = 150;
const OUTPUT_COLUMNS: usize = 1000;
