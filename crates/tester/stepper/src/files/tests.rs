//! The table by itself. `crates/tester/engine/tests/linux.rs` compares its calls with those of the kernel.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use ovid_sorted::SortedSet;

use super::contents::Change;
use super::durability::{Scope, WHOLE};
use super::inode::Caller;
use super::names::{Entry, Rename};
use super::{Files, Image, Ino, PAGE, Trouble};
use crate::{Mount, PowerLoss};

/// A host whose image has the file `given`. It does to the real files what the kernel would.
struct Host {
    files: Files,
    folder: PathBuf,
    _temporary: tempfile::TempDir,
}

impl Host {
    fn new(model: PowerLoss) -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("image");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("given"), "old").unwrap();
        let files = Files::new(temporary.path()).unwrap();
        files.mount(&[Mount::new("/node", &folder, true)]).unwrap();
        files.table().set_power_loss(model);
        Self { files, folder, _temporary: temporary }
    }

    fn entry(&self, name: &str) -> Entry {
        let root = self.inode("");
        self.files.table().entry(root, name.as_bytes()).unwrap()
    }

    fn inode(&self, name: &str) -> Ino {
        self.files.table().find(&self.folder.join(name)).unwrap()
    }

    fn open(&self, name: &str, flags: i32) -> File {
        let (entry, mut table) = (self.entry(name), self.files.table());
        let opening = table.open(&caller(), &entry, libc::O_RDWR | libc::O_CREAT | flags, 0o644).unwrap();
        table.finish_opening(&caller(), &opening).unwrap();
        File::options().write(true).open(opening.real).unwrap()
    }

    fn write(&self, name: &str, offset: u64, text: &str) {
        let (file, inode) = (self.open(name, 0), self.inode(name));
        let change = Change::Write(offset..offset + text.len() as u64);
        self.files.table().change(&caller(), inode, &change, file.metadata().unwrap().len()).unwrap();
        file.write_all_at(text.as_bytes(), offset).unwrap();
    }

    fn rename(&self, from: &str, to: &str) {
        let (from, to) = (self.entry(from), self.entry(to));
        self.files.table().rename(&caller(), &from, &to, Rename::Replace).unwrap();
    }

    fn scope(&self, name: &str, is_data_only: bool) -> Scope {
        Scope::File { inode: self.inode(name), range: WHOLE, is_data_only }
    }

    fn sync(&self, name: &str, is_data_only: bool) {
        let scope = self.scope(name, is_data_only);
        self.files.table().sync_now(&scope);
    }

    /// Without zeros, or `-` if the file is missing.
    fn text(&self, files: &Files, name: &str) -> String {
        let Ok(mut file) = files.open(&self.folder.join(name)) else { return "-".to_owned() };
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        text.replace('\0', "")
    }

    /// Checks all that a power loss at this second can leave in some files.
    #[track_caller]
    fn assert_outcomes(&self, second: u64, names: &[&str], expected: &[&str]) {
        let saved = self.files.save(&mut { u64::MAX }).unwrap();
        let outcome = |seed| {
            let files = saved.restore().unwrap();
            files.lose_power(second * 1_000_000_000, seed).unwrap();
            names.iter().map(|name| self.text(&files, name)).collect::<Vec<_>>().join(",")
        };
        let outcomes: SortedSet<String> = (0..200).map(outcome).collect();
        assert_eq!(outcomes, expected.iter().map(|&it| it.to_owned()).collect());
    }
}

fn caller() -> Caller {
    Caller::operator(0)
}

#[test]
fn changes_to_folders_survive_in_order_until_the_folder_is_synced() {
    let host = Host::new(PowerLoss::Ext4);
    host.open("a", 0);
    host.rename("a", "b");
    host.files.remove(&host.folder.join("given")).unwrap();
    host.assert_outcomes(0, &["a", "b", "given"], &["-,-,old", ",-,old", "-,,old", "-,,-"]);
    host.sync("", false);
    host.assert_outcomes(0, &["a", "b", "given"], &["-,,-"]);
}

#[test]
fn a_rename_can_survive_without_its_data() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("a", 0, "new");
    host.rename("a", "given");
    host.assert_outcomes(0, &["given"], &["old", "", "new"]);
}

#[test]
fn only_a_sync_that_needs_metadata_commits_earlier_changes() {
    for (offset, is_data_only, outcomes) in [(0, true, &["-", ""][..]), (0, false, &[""]), (3, true, &[""])] {
        let host = Host::new(PowerLoss::Ext4);
        host.open("a", 0);
        host.write("given", offset, "new");
        host.sync("given", is_data_only);
        host.assert_outcomes(0, &["a"], outcomes);
    }
}

#[test]
fn pages_survive_in_any_order() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("given", PAGE, "old");
    host.sync("given", false);
    host.write("given", PAGE, "one");
    host.write("given", 0, "two");
    host.assert_outcomes(0, &["given"], &["oldold", "oldone", "twoold", "twoone"]);
    host.files.sync();
    host.write("given", 2 * PAGE, "3");
    host.write("given", 3 * PAGE, "4");
    host.assert_outcomes(0, &["given"], &["twoone", "twoone3", "twoone34", "twoone4"]);
}

#[test]
fn an_append_within_a_block_can_leave_zeros() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("given", 3, "er");
    let saved = host.files.save(&mut { u64::MAX }).unwrap();
    let outcome = |seed| {
        let files = saved.restore().unwrap();
        files.lose_power(0, seed).unwrap();
        std::io::read_to_string(files.open(&host.folder.join("given")).unwrap()).unwrap()
    };
    assert_eq!(
        (0..400).map(outcome).collect::<SortedSet<_>>(),
        ["old", "old\0\0", "older"].map(String::from).into()
    );
}

#[test]
fn a_lost_truncation_takes_the_later_writes_with_it() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("given", 3, "er");
    host.open("given", libc::O_TRUNC);
    host.write("given", 0, "X");
    host.assert_outcomes(0, &["given"], &["old", "older", "", "X"]);
}

#[test]
fn a_sync_covers_only_the_writes_before_its_start() {
    let host = Host::new(PowerLoss::Ext4);
    for text in ["1", "2", "3", "4", "5"] {
        host.write("given", 0, text);
    }
    let scope = host.scope("given", true);
    let barrier = host.files.table().begin_sync(&scope);
    host.write("given", 0, "6");
    host.files.table().end_sync(barrier);
    host.assert_outcomes(0, &["given"], &["5ld", "6ld"]);
}

#[test]
fn the_kernel_commits_after_five_seconds_and_writes_back_after_thirty() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("a", 0, "new");
    host.assert_outcomes(4, &["a"], &["-", "", "new"]);
    host.assert_outcomes(5, &["a"], &["", "new"]);
    host.assert_outcomes(30, &["a"], &["new"]);
}

#[test]
fn the_pages_of_a_failed_sync_reach_the_disk_only_if_they_are_written_again() {
    let host = Host::new(PowerLoss::Ext4);
    host.write("given", 0, "new");
    let scope = host.scope("given", false);
    assert!(host.files.table().fail_sync(&scope));
    assert!(!host.files.table().fail_sync(&scope));
    host.files.sync();
    host.assert_outcomes(60, &["given"], &["old"]);
    host.write("given", 0, "f");
    host.assert_outcomes(0, &["given"], &["old", "few"]);
}

#[test]
fn writes_through_a_mapping_are_found() {
    let host = Host::new(PowerLoss::Ext4);
    let (file, inode) = (host.open("given", 0), host.inode("given"));
    host.files.table().note_mapping(&caller(), inode).unwrap();
    file.write_all_at(b"one", 0).unwrap();
    host.sync("given", true);
    file.write_all_at(b"two", 0).unwrap();
    host.files.table().detach(caller().program);
    host.assert_outcomes(0, &["given"], &["one", "two"]);
}

#[test]
fn the_model_of_the_labs_keeps_names_and_the_order_of_writes() {
    let host = Host::new(PowerLoss::InOrder);
    host.write("a", PAGE, "1");
    host.write("a", 0, "2");
    host.files.remove(&host.folder.join("given")).unwrap();
    host.assert_outcomes(60, &["a", "given"], &[",-", "1,-", "21,-"]);
}

#[test]
fn a_total_loss_takes_every_unsynced_write() {
    let host = Host::new(PowerLoss::Total);
    host.write("a", PAGE, "1");
    host.write("a", 0, "2");
    host.files.remove(&host.folder.join("given")).unwrap();
    host.assert_outcomes(60, &["a", "given"], &[",-"]);
}

#[test]
fn memory_follows_the_dirty_pages() {
    let (host, text) = (Host::new(PowerLoss::Ext4), "x".repeat(1 << 16));
    for _ in 0..300 {
        host.write("given", 0, &text);
    }
    assert!(host.files.table().disk.cached_bytes < 4 << 16);
}

#[test]
fn neither_an_image_nor_a_snapshot_sees_later_changes() {
    let host = Host::new(PowerLoss::Harmless);
    host.write("given", 0, "one");
    let saved = host.files.save(&mut 3).unwrap();
    host.write("given", 0, "two");
    saved.restore().unwrap().open_on_disk(&host.folder.join("given")).unwrap().set_len(0).unwrap();
    assert_eq!(host.text(&saved.restore().unwrap(), "given"), "one");
    assert_eq!(fs::read_to_string(host.folder.join("given")).unwrap(), "old");
    assert!(host.files.save(&mut 2).is_err());
}

#[test]
fn an_image_of_a_project_keeps_what_it_has_shown() {
    let host = Host::new(PowerLoss::Harmless);
    fs::write(host.folder.join("large"), vec![1; 2 << 20]).unwrap();
    let (temporary, mut mount) = (host.folder.parent().unwrap(), Mount::new("/node", &host.folder, true));
    mount.image = Some(Image::of_project(&host.folder, temporary, |_| false).unwrap());
    for name in ["given", "large", "new"] {
        fs::write(host.folder.join(name), "edited").unwrap();
    }
    let files = Files::new(temporary).unwrap();
    files.mount(&[mount]).unwrap();
    assert_eq!([host.text(&files, "given"), host.text(&files, "new")], ["old", "-"]);
    let error = files.open(&host.folder.join("large")).unwrap_err();
    assert!(error.to_string().ends_with("large has changed during the test"), "{error}");
}

#[test]
fn deleted_files_do_not_count_towards_the_limit() {
    let (host, text) = (Host::new(PowerLoss::Ext4), "x".repeat(4 * PAGE as usize));
    host.files.table().set_limit(10 * PAGE);
    for _ in 0..20 {
        host.write("a", 0, &text);
        host.rename("a", "b");
    }
    let (inode, mut table) = (host.inode("b"), host.files.table());
    assert_eq!(table.take_trouble(), None);
    assert!(table.change(&caller(), inode, &Change::Write(0..10 * PAGE), 4 * PAGE).is_err());
    assert_eq!(table.take_trouble(), Some(Trouble::Limit));
}
