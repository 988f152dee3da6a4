//! Checks the model of a power loss against ext4: `cargo run -p ovid-engine --example ext4 -- SEEDS`, as
//! root.
//!
//! Each seed's program runs on a mounted image. A copy of that image is the disk after a power loss, and
//! mounting the copy recovers it. The same program runs in the engine, where some power loss must leave
//! exactly the same files.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use ovid_agent::time::Time;
use ovid_engine::{Engine, Event, Files, Host, Mount, PowerLoss, Program, Settings};

/// The contents of each file.
type State = BTreeMap<PathBuf, Vec<u8>>;
type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Dropping it unmounts the image.
struct Mounted(PathBuf);

fn main() -> Result<()> {
    let seeds: u64 = env::args().nth(1).ok_or("usage: ext4 SEEDS")?.parse()?;
    let (mut with_losses, mut unexplained) = (0, 0);
    for seed in 1..=seeds {
        let temporary = tempfile::tempdir()?;
        let folder = temporary.path().canonicalize()?;
        let own = folder.join("own");
        let saved = run_in_engine(&own, seed)?;
        let intact = state_of(&saved.restore()?, &own)?;
        for variant in 0..VARIANTS {
            let real = crash_on_ext4(&folder, seed, variant)?;
            with_losses += u64::from(real != intact);
            if !is_allowed(&saved, &own, &real)? {
                unexplained += 1;
                println!("seed {seed}, variant {variant}: only ext4 leaves {}", describe(&real));
            }
        }
        println!(
            "{} crash states, {with_losses} with losses, {unexplained} outside the model",
            seed * VARIANTS
        );
    }
    if unexplained > 0 || with_losses == 0 { Err("the model is not confirmed".into()) } else { Ok(()) }
}

fn run_in_engine(own: &Path, seed: u64) -> Result<Files> {
    fs::create_dir(own)?;
    let mut host = Host::default();
    host.mounts = vec![Mount::new("/", "/", false), Mount::new("/node", own, true)];
    host.temporary = own.parent().map(Into::into);
    let mut program = Program::new(PYTHON, own, 0);
    program.arguments = vec![SCRIPT.into(), seed.to_string().into()];
    program.host = Some(host);
    program.power_loss = PowerLoss::Ext4;
    let mut engine = Engine::new(Settings { seed, shares_cpu: true, steps_max: u64::MAX });
    engine.network().add_host(1, None);
    engine.start(1, program)?;
    while engine.advance(Time::from_nanos(1_000_000_000)) {}
    let events: Vec<_> = std::iter::from_fn(|| engine.take_event()).collect();
    if !events.iter().any(|(_, _, event)| matches!(event, Event::Exited(status) if status.success())) {
        return Err(format!("the program has failed: {events:?}").into());
    }
    Ok(engine.files(own, own.parent())?.save(&mut { u64::MAX })?)
}

fn is_allowed(saved: &Files, own: &Path, real: &State) -> Result<bool> {
    for seed in 0..ATTEMPTS {
        let files = saved.restore()?;
        files.lose_power(0, seed)?;
        if state_of(&files, own)? == *real {
            return Ok(true);
        }
    }
    Ok(false)
}

fn state_of(files: &Files, own: &Path) -> Result<State> {
    let mut state = State::new();
    for path in files.changed_files(own)? {
        files.open(&path)?.read_to_end(state.entry(path.strip_prefix(own)?.to_owned()).or_default())?;
    }
    Ok(state)
}

fn crash_on_ext4(folder: &Path, seed: u64, variant: u64) -> Result<State> {
    // `mount` would reuse the loop device of an earlier image with the same name, along with its cache.
    let [image, copy] = ["running", "crashed"].map(|name| folder.join(format!("{name}-{variant}.ext4")));
    fs::File::create(&image)?.set_len(16 << 20)?;
    run(Command::new("mkfs.ext4").args(["-q", "-b", "4096", "-E", "lazy_itable_init=0"]).arg(&image))?;
    let running = Mounted::new(&image)?;
    let data = running.0.join("data");
    fs::create_dir(&data)?;
    run(Command::new(PYTHON).arg(SCRIPT).args([seed, variant].map(|it| it.to_string())).current_dir(data))?;
    fs::copy(&image, &copy)?;
    let (crashed, mut state) = (Mounted::new(&copy)?, State::new());
    for entry in fs::read_dir(crashed.0.join("data"))? {
        let entry = entry?;
        state.insert(entry.file_name().into(), fs::read(entry.path())?);
    }
    Ok(state)
}

fn describe(state: &State) -> String {
    let runs =
        |bytes: &[u8]| bytes.chunk_by(u8::eq).map(|it| (char::from(it[0]), it.len())).collect::<Vec<_>>();
    format!("{:?}", state.iter().map(|(name, bytes)| (name, runs(bytes))).collect::<Vec<_>>())
}

fn run(command: &mut Command) -> Result<()> {
    if command.status()?.success() { Ok(()) } else { Err(format!("{command:?} has failed").into()) }
}

impl Mounted {
    fn new(image: &Path) -> Result<Self> {
        let folder = image.with_extension("");
        fs::create_dir_all(&folder)?;
        run(Command::new("mount").args(["-o", "loop"]).args([image, &folder]))?;
        Ok(Self(folder))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg(&self.0));
    }
}

const PYTHON: &str = "/usr/bin/python3";
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs/crash.py");
const VARIANTS: u64 = 4;
const ATTEMPTS: u64 = 20_000;
