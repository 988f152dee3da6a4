//! Removes the secrets from this process's command line, which every user of the host can read.

use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::FileExt as _;

/// The flags whose values can contain a key, a token or a password.
const FLAGS: [&str; 6] = ["--key", "--token", "--secret", "--also", "--rest-user", "--superuser"];
/// The position of `arg_start` in `/proc/self/stat`, counted from the field after the program's name.
const ARG_START: usize = 45;

/// Overwrites the values of [`FLAGS`]. It does nothing if `/proc` does not allow that.
pub(super) fn hide_secrets() {
    let words: Vec<Vec<u8>> = std::env::args_os().map(std::ffi::OsString::into_vec).collect();
    let (shown, hidden) = (words.join(&0), masked(words.clone()).join(&0));
    if shown != hidden {
        overwrite(&shown, &hidden);
    }
}

fn overwrite(shown: &[u8], hidden: &[u8]) -> Option<()> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let address = stat.rsplit_once(") ")?.1.split(' ').nth(ARG_START)?.parse().ok()?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem").ok()?;
    let mut found = vec![0; shown.len()];
    memory.read_exact_at(&mut found, address).ok()?;
    // An emulator may report an address that does not hold the command line.
    (found == shown).then(|| memory.write_all_at(hidden, address).ok())?
}

fn masked(mut words: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut is_value = false;
    for word in &mut words {
        let name = word.split(|byte| *byte == b'=').next().unwrap_or_default().len();
        let is_flag = FLAGS.iter().any(|flag| flag.as_bytes() == &word[..name]);
        if is_value {
            word.fill(b'x');
        } else if is_flag && name < word.len() {
            word[name + 1..].fill(b'x');
        }
        is_value = !is_value && is_flag && name == word.len();
    }
    words
}
