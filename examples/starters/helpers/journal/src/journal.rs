//! An append-only file of records that survives crashes. A record is one line of text.
//!
//! Append a record for each change of state that must not be forgotten. After a restart, rebuild the state
//! by going through the recovered records in order. `stopall` deletes the file.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};

pub struct Journal {
    /// The records of earlier runs, oldest first.
    pub recovered: Vec<String>,
    file: File,
}

impl Journal {
    /// Opens the server's journal, or creates an empty one.
    pub fn open(own_id: u16) -> io::Result<Journal> {
        let path = format!("server-{own_id}.journal");
        let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let mut data = Vec::new();
        file.read_to_end(&mut data)?;
        // A crash may have interrupted the last write.
        data.truncate(data.iter().rposition(|&byte| byte == b'\n').map_or(0, |newline| newline + 1));
        file.set_len(data.len() as u64)?;
        // A new file is durable only once its folder is.
        File::open(".")?.sync_all()?;
        let recovered = String::from_utf8_lossy(&data).split_terminator('\n').map(str::to_owned).collect();
        Ok(Journal { recovered, file })
    }

    /// Returns when the record is on disk. After a crash, it is there completely or not at all.
    ///
    /// Panics on a disk error: a server that cannot write must not go on.
    pub fn append(&mut self, record: &str) {
        assert!(!record.contains('\n'), "a record must not contain a newline: {record:?}");
        self.file.write_all(format!("{record}\n").as_bytes()).expect("cannot write the journal");
        self.file.sync_data().expect("cannot sync the journal");
    }
}
