//! Lists the user's files. The place of a hold names its file without a folder.

use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;

use ovid_search::Results;

use crate::file::System;

/// The outer ones come first. Hidden folders and results are left out.
pub(super) fn of(system: &System) -> impl Iterator<Item = PathBuf> {
    let mut folders = VecDeque::from([system.folders().source.clone()]);
    let next_folder = move || {
        let mut entries: Vec<_> =
            fs::read_dir(folders.pop_front()?).into_iter().flatten().flatten().collect();
        entries.sort_by_key(fs::DirEntry::file_name);
        let (inner, files): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|it| it.file_type().is_ok_and(|it| it.is_dir()));
        let visible = inner.iter().filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
        folders.extend(visible.map(fs::DirEntry::path).filter(|it| !Results::is_store(it)));
        Some(files.into_iter().map(|it| it.path()))
    };
    std::iter::from_fn(next_folder).take(FOLDERS_MAX).flatten()
}

const FOLDERS_MAX: usize = 5000;
