//! Lists the lines of a compiled file that its user has written, without those of any dependency.

use std::ops::Range;
use std::path::PathBuf;

use ovid_sorted::{SortedMap, SortedSet};

use super::executable::Executable;
use super::text::Site;
use super::{go, instructions};
use crate::linux::races::elf::{self, Reader};

/// Calls `add` with each instruction at which a part of a line begins, and with the line's file and number.
/// `is_wanted` gets the paths of source files and of their folders.
pub(super) fn for_each_line(
    file: &Executable,
    is_wanted: &dyn Fn(&str) -> bool,
    mut add: impl FnMut(Site, &str, u32),
) {
    let mut decoded: (Range<u64>, Vec<Site>) = (0..0, Vec::new());
    let mut offer = |address: u64, path: &str, number: u32| {
        if !decoded.0.contains(&address) {
            let Some((range, code)) = file.code_at(address) else { return };
            decoded = (range.clone(), instructions::starts(&code, range.start));
        }
        if let Ok(index) = decoded.1.binary_search_by_key(&address, |it| it.0) {
            add(decoded.1[index], path, number);
        }
    };
    match file.go() {
        Some(table) => lines_of_go(table, is_wanted, &mut offer),
        None => _ = lines_of_dwarf(file, is_wanted, &mut offer),
    }
}

fn lines_of_go(table: &go::Table, is_wanted: &dyn Fn(&str) -> bool, offer: &mut impl FnMut(u64, &str, u32)) {
    let folder = |path: &str| path.rfind('/').unwrap_or(0);
    let functions = table.own_functions().filter(|(_, name)| !go::is_container(name));
    let homes = functions.filter_map(|(range, _)| Some((range.start, table.home(range.start)?)));
    let homes: Vec<_> = homes.filter(|(_, path)| elf::is_users_source(path)).collect();
    // The standard library is inlined from a folder that has no fixed name.
    let mut folders: SortedSet<_> = homes.iter().map(|(_, path)| &path[..folder(path)]).collect();
    folders.retain(|it| is_wanted(it));
    for &(start, _) in homes.iter().filter(|(_, path)| folders.contains(&path[..folder(path)])) {
        for (address, path, number) in table.lines(start).into_iter().flatten() {
            if number > 0 && folders.contains(&path[..folder(path)]) {
                offer(address, path, number);
            }
        }
    }
}

fn lines_of_dwarf(
    file: &Executable,
    is_wanted: &dyn Fn(&str) -> bool,
    offer: &mut impl FnMut(u64, &str, u32),
) -> Option<()> {
    let dwarf = file.dwarf()?;
    let mut headers = dwarf.units();
    while let Some(header) = headers.next().ok()? {
        let Ok(unit) = dwarf.unit(header) else { continue };
        let home = unit.comp_dir.as_ref().map_or_default(text);
        let Some(program) = unit
            .line_program
            .clone()
            .filter(|_| elf::is_users_source(&format!("{home}/")) && is_wanted(&home))
        else {
            continue;
        };
        let (mut rows, mut paths, mut previous) = (program.rows(), SortedMap::new(), None);
        while let Ok(Some((header, row))) = rows.next_row() {
            let Some(number) = row.line().filter(|_| row.is_stmt() && !row.end_sequence()) else {
                previous = None;
                continue;
            };
            let path = paths.entry(row.file_index()).or_insert_with(|| {
                let entry = row.file(header)?;
                let parts = entry.directory(header).into_iter().chain([entry.path_name()]);
                let parts = parts.filter_map(|it| Some(text(&dwarf.attr_string(&unit, it).ok()?)));
                let path: PathBuf = [home.clone()].into_iter().chain(parts).collect();
                Some(path.to_str()?.to_owned()).filter(|it| elf::is_users_source(it) && is_wanted(it))
            });
            // A jump can enter a line in its middle, but hardly ever before its beginning has run.
            let position = Some((row.file_index(), number));
            if let Some(path) = path.as_ref().filter(|_| previous != position) {
                offer(row.address(), path, number.get() as u32);
            }
            previous = position;
        }
    }
    Some(())
}

fn text(bytes: &Reader) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
