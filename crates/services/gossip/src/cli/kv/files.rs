//! Export, import, backup and restore. A file is parsed and all its keys are validated before anything is
//! sent.
//!
//! Checksums cover what a file means and not its layout. A file without them is accepted, since Consul and
//! versions up to 0.5.0 write none. They also ignore ours.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufWriter, Read as _, Write, stdin};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use ovid_agent::private;
use ovid_agent::text::{print_note, stdout};
use ovid_grid::progress;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{BackupArgs, ExportArgs, FileArgs};
use crate::cli::client::Target;
use crate::daemon::quorum::store::{Backup, Exported, Node};

/// The contents of a backup file.
#[derive(Serialize, Deserialize)]
struct BackupFile {
    /// The version of the format.
    ovid_gossip_backup: u32,
    index: u64,
    keys: Vec<Exported>,
    /// Kept as JSON, so that a later field of a node does not change the checksum of an old file.
    nodes: Value,
    sha256: Option<String>,
}

/// An entry of an export. Each has its own checksum, so that a part of the list can be imported.
#[derive(Serialize)]
struct Checked {
    #[serde(flatten)]
    entry: Exported,
    check: String,
}

/// An entry of an import file. Like `consul kv import`, this also accepts the output of `/v1/kv/?recurse`.
#[derive(Deserialize)]
struct Imported {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    /// May be null, but is required, so that a misspelt field does not empty the key.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    check: Option<String>,
}

impl BackupFile {
    fn checksum(&self) -> String {
        let mut nodes = self.nodes.clone();
        nodes.sort_all_objects();
        let mut hash = Sha256::new_with_prefix(json!([self.index, nodes]).to_string());
        self.keys.iter().for_each(|entry| hash.update(digest(entry)));
        hex(&hash.finalize())
    }
}

fn digest(Exported { key, flags, value }: &Exported) -> [u8; 32] {
    Sha256::digest(format!("{flags} {value} {key}")).into()
}

fn check_of(entry: &Exported) -> String {
    hex(&digest(entry)[..4])
}

fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

const FORMAT: u32 = 1;
/// The target size of a request. A large key or node can exceed it.
const PART_BYTES: usize = 256 << 10;
const TXN_OPS_MAX: usize = 128;
/// The maximum size of an input file. It exceeds the largest export of a full store.
const FILE_BYTES_MAX: u64 = 1 << 30;

pub(super) fn export(args: &ExportArgs) -> anyhow::Result<()> {
    let exported = |entry: &Value| Exported {
        key: entry["Key"].as_str().unwrap_or_default().to_owned(),
        flags: entry["Flags"].as_u64().unwrap_or_default(),
        value: entry["Value"].as_str().unwrap_or_default().to_owned(),
    };
    let checked = |entry| Checked { check: check_of(&entry), entry };
    write_json(stdout(), &args.entries()?.iter().map(exported).map(checked).collect::<Vec<_>>())?;
    Ok(())
}

pub(super) fn import(FileArgs { daemon, file }: &FileArgs) -> anyhow::Result<()> {
    let entries: Vec<Imported> = read(file, "a list of keys, as `consul kv export` writes it")?;
    let mut keys = Vec::with_capacity(entries.len());
    for Imported { key, flags, value, namespace, partition, check } in entries {
        ensure!(
            [namespace, partition].iter().flatten().all(|name| name.is_empty() || name == "default"),
            "{}: the key {key:?} has a namespace or partition, which ovid does not support: make it a prefix of the key",
            file.display()
        );
        // Ignore line breaks, which the `base64` command inserts into its output.
        let value = value.unwrap_or_default().replace(['\r', '\n'], "");
        let entry = Exported { key, flags: flags.unwrap_or_default(), value };
        ensure!(
            check.is_none_or(|check| check == check_of(&entry)),
            "{}: the key {:?} is damaged, so nothing was imported. If you have edited it, remove its field `check`",
            file.display(),
            entry.key
        );
        keys.push(entry);
    }
    validate(file, &keys)?;
    let (total, mut done) = (keys.len(), 0);
    let bar = progress::bar("importing {pos} of {len} keys", Some(total as u64));
    for part in parts(keys, TXN_OPS_MAX) {
        let op = |Exported { key, flags, value }: &Exported| json!({ "KV": { "Verb": "set", "Key": key, "Flags": flags, "Value": value } });
        let body = part.iter().map(op).collect::<Value>().to_string();
        let sent = daemon.send("PUT", Target::new(&["v1", "txn"]), body.into());
        sent.with_context(|| {
            format!("the import stopped after {done} of {total} keys; it is safe to run it again")
        })?;
        done += part.len();
        bar.set_position(done as u64);
    }
    bar.finish_and_clear();
    print_note(&format!("keys imported: {total}"));
    Ok(())
}

pub(super) fn backup(BackupArgs { read, file }: &BackupArgs) -> anyhow::Result<()> {
    let Backup { index, keys, nodes } =
        read.daemon.get(read.with_consistency(Target::new(&["api", "backup"])))?;
    let summary = format!("saved keys: {}, external nodes: {}", keys.len(), nodes.len());
    let mut contents =
        BackupFile { ovid_gossip_backup: FORMAT, index, keys, nodes: json!(nodes), sha256: None };
    contents.sha256 = Some(contents.checksum());
    if file == Path::new("-") {
        write_json(stdout(), &contents)?;
    } else {
        replace(file, &contents).with_context(|| format!("cannot write {}", file.display()))?;
    }
    print_note(&summary);
    Ok(())
}

pub(super) fn restore(FileArgs { daemon, file }: &FileArgs) -> anyhow::Result<()> {
    let contents: BackupFile = read(file, "a file from `ovid gossip kv backup`")?;
    let is_intact = contents.sha256.as_ref().is_none_or(|it| *it == contents.checksum());
    let BackupFile { ovid_gossip_backup, index, keys, nodes, .. } = contents;
    ensure!(
        ovid_gossip_backup == FORMAT,
        "{} has format {ovid_gossip_backup}: use a later version of ovid",
        file.display()
    );
    ensure!(
        is_intact,
        "{} is damaged, so nothing was restored. If you have edited it, remove its field `sha256`",
        file.display()
    );
    let nodes: BTreeMap<String, Node> =
        serde_json::from_value(nodes).with_context(|| format!("{}: cannot read `nodes`", file.display()))?;
    validate(file, &keys)?;
    let summary = format!("restored keys: {}, external nodes: {}", keys.len(), nodes.len());
    // Even an empty backup needs one part, because the first part starts the restore.
    let mut all = vec![Backup::default()];
    all.extend(parts(keys, usize::MAX).into_iter().map(|keys| Backup { keys, ..Backup::default() }));
    let mut bytes = PART_BYTES;
    for (name, node) in nodes {
        if bytes >= PART_BYTES {
            bytes = 0;
            all.push(Backup::default());
        }
        bytes += node.bytes(&name);
        all.last_mut().expect("it has a first part").nodes.insert(name, node);
    }
    let id = RandomState::new().hash_one(0).to_string();
    let target = |name, number: usize| {
        Target::new(&["api", "restore"]).with("id", &id).with(name, &number.to_string())
    };
    let bar = progress::bar("restoring {percent} %", Some(all.len() as u64));
    for (number, part) in all.iter().enumerate() {
        daemon
            .send("POST", target("part", number), serde_json::to_vec(part)?.into())
            .context("nothing was restored")?;
        bar.inc(1);
    }
    // Groups that are restored from the same file must not issue the same indexes, which are fencing tokens.
    let index = index.max(u64::try_from(ovid_server::cli::unix_time().as_micros())?);
    daemon.send("POST", target("parts", all.len()).with("index", &index.to_string()), Vec::new().into())?;
    bar.finish_and_clear();
    print_note(&summary);
    Ok(())
}

fn read<T: DeserializeOwned>(file: &Path, expected: &str) -> anyhow::Result<T> {
    let mut bytes = Vec::new();
    let result = if file == Path::new("-") {
        stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
    };
    result.with_context(|| format!("cannot read {}", file.display()))?;
    let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    serde_json::from_slice(json).with_context(|| format!("{} is not {expected}", file.display()))
}

fn validate(file: &Path, keys: &[Exported]) -> anyhow::Result<()> {
    keys.iter().enumerate().try_for_each(|(at, exported)| {
        let refusal =
            |why: &[u8]| anyhow!("{}: entry {}: {}", file.display(), at + 1, String::from_utf8_lossy(why));
        exported.check().map_err(|response| refusal(&response.body))
    })
}

/// Splits keys into batches that each fit into one request.
fn parts(keys: Vec<Exported>, keys_max: usize) -> Vec<Vec<Exported>> {
    let (mut parts, mut bytes) = (Vec::<Vec<Exported>>::new(), 0);
    for exported in keys {
        // JSON escaping can expand each byte of a key to six bytes.
        let size = exported.key.len() * 6 + exported.value.len() + 64;
        bytes += size;
        match parts.last_mut() {
            Some(part) if part.len() < keys_max && bytes <= PART_BYTES => part.push(exported),
            _ => {
                bytes = size;
                parts.push(vec![exported]);
            }
        }
    }
    parts
}

/// Writes a file that only its owner can read. An existing backup is replaced atomically, after the new one
/// has been synced.
fn replace(file: &Path, contents: &BackupFile) -> io::Result<()> {
    if fs::metadata(file).is_ok_and(|found| !found.is_file()) {
        return write_json(OpenOptions::new().write(true).open(file)?, contents);
    }
    let unfinished = file.with_extension(format!("{}.new", std::process::id()));
    let new = private::file().create_new(true).open(&unfinished)?;
    let written =
        write_json(&new, contents).and_then(|()| new.sync_all()).and_then(|()| fs::rename(&unfinished, file));
    written.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    File::open(std::path::absolute(file)?.parent().unwrap_or(file))?.sync_all()
}

fn write_json(out: impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut out = BufWriter::new(out);
    serde_json::to_writer_pretty(&mut out, value)?;
    writeln!(out)?;
    out.flush()
}
