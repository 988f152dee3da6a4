//! Hosts with a root. Its /usr is a mount of the machine's, so that no programs have to be copied.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use ovid_engine::{
    Command, Engine, Error, Event, FileAttributes, Host, Image, MountSource, PowerLoss, Program, Root,
    RootMount, Settings,
};
use ovid_stepper::exit_code;

use super::{ALONE, arguments, assert_same_lines, output, skip};

struct Container {
    engine: Engine,
    root: Root,
    /// What its main program has printed, and how that has ended.
    log: String,
    exit: Option<i32>,
    folder: tempfile::TempDir,
    _alone: MutexGuard<'static, ()>,
}

impl Container {
    /// `build` is a script that adds files to the image.
    fn new(build: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let top = folder.path().join("image");
        fs::create_dir(&top).unwrap();
        let script = format!("cd {}; P={PROGRAMS}; {BASE}\n{build}", top.display());
        output(std::process::Command::new("sh").args(["-ec", &script]));
        let table = |path: &Path| {
            if path == Path::new("opt/a") {
                let mut attributes = FileAttributes::new(0o755, 0, 0, 0);
                attributes.other_links = 1;
                return Some(attributes);
            }
            let &(_, mode, owner) = TABLE.iter().find(|it| path == Path::new(it.0))?;
            Some(FileAttributes::new(mode, owner, owner, 1000))
        };
        let mut root = Root::new(Image::of_root(&top, table).unwrap());
        for path in
            ["/usr", "/bin", "/lib", "/lib64", PROGRAMS].map(Path::new).into_iter().filter(|it| it.exists())
        {
            match path.read_link() {
                Ok(target) => symlink(target, top.join(path.file_name().unwrap())).unwrap(),
                Err(_) => root
                    .mounts
                    .push(RootMount::new(path, MountSource::Copy(Image::of_folder(path, |_| false)))),
            }
        }
        let alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        ovid_engine::pin_thread(0);
        let engine = Engine::new(Settings { seed: 1, shares_cpu: true, steps_max: u64::MAX });
        engine.network().add_host(1, None);
        Self { engine, root, log: String::new(), exit: None, folder, _alone: alone }
    }

    /// `None` if this machine has no virtual time.
    fn running(mut self, script: &str) -> Option<Self> {
        match self.start(script) {
            Err(error @ Error::Unavailable(_)) => {
                skip(&error.to_string());
                None
            }
            result => Some(result.map(|()| self).unwrap()),
        }
    }

    fn start(&mut self, script: &str) -> Result<(), Error> {
        let (mut program, mut host) =
            (Program::new("sh", self.folder.path().join("host"), 0), Host::default());
        (host.root, host.name) = (Some(self.root.clone()), Some("box".to_owned()));
        (program.host, program.environment) =
            (Some(host), Some(vec![("PATH".into(), "/usr/bin:/bin:/opt".into())]));
        (program.arguments, program.power_loss) = (vec!["-c".into(), script.into()], PowerLoss::Ext4);
        self.exit = None;
        self.engine.start(1, program)?;
        self.wait(1);
        Ok(())
    }

    fn spawn(&mut self, user: &str, script: &str) -> u64 {
        let mut command = Command::new(["sh", "-c", script].map(Into::into).into());
        command.user = Some(user.to_owned());
        self.engine.execute(1, &command).unwrap()
    }

    /// The output and the status of the next command that ends within these seconds.
    fn wait(&mut self, seconds: u64) -> (String, Option<i32>) {
        let (end, mut printed) = (self.engine.now() + Duration::from_secs(seconds), String::new());
        loop {
            match self.engine.take_event().map(|it| it.2) {
                Some(Event::Output(_, bytes)) => self.log += &String::from_utf8_lossy(&bytes),
                Some(Event::CommandOutput(_, _, bytes)) => printed += &String::from_utf8_lossy(&bytes),
                Some(Event::CommandExited(_, status)) => return (printed, Some(exit_code(status))),
                Some(Event::Exited(status)) => self.exit = Some(exit_code(status)),
                Some(Event::ReplacingFile | Event::Ended) => {}
                Some(other) => panic!("{other:?} after:\n{}{printed}", self.log),
                None if self.engine.advance(end) => {}
                None => return (printed, None),
            }
        }
    }

    /// The words that a script prints. Of an error, only the cause counts.
    fn ask(&mut self, user: &str, script: &str) -> String {
        self.spawn(user, script);
        let (printed, status) = self.wait(100);
        assert!(status.is_some(), "`{script}` hangs after: {printed}");
        let lines = printed.lines().filter_map(|line| line.rsplit(": ").next());
        lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn check(&mut self, user: &str, cases: &[(&str, &str)]) {
        let answers = cases.iter().map(|&(script, expected)| (script, expected, self.ask(user, script)));
        let wrong: Vec<_> = answers.filter(|(_, expected, found)| expected != found).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}

fn assert_agrees(words: &[&str]) {
    let real = output(std::process::Command::new("/usr/bin/python3").args(arguments(words)));
    let Some(mut container) = Container::new("").running(IDLE) else { return };
    container.spawn("", &format!("cd /tmp; python3 {}", arguments(words).join(" ")));
    assert_same_lines(&real, &container.wait(1000).0);
}

#[test]
fn random_calls_on_files_give_the_results_of_linux() {
    let count = super::tiers::size("20", "500");
    assert_agrees(&["files.py", "0", count, "65534"]);
}

#[test]
fn random_changes_of_users_give_the_permissions_of_linux() {
    if output(std::process::Command::new("id").arg("-u")) != "0\n" {
        return skip::report_skip("only root can change its user on Linux");
    }
    assert_agrees(&["users.py", super::tiers::size("30", "700")]);
}

#[test]
fn a_container_sees_only_its_image() {
    let Some(mut container) = Container::new("ln -s /data/old link; : >opt/a; ln opt/a opt/b").running(IDLE)
    else {
        return;
    };
    let real = container.folder.path().join("image/data/old");
    container.check(
        "",
        &[
            (
                "cat /link /../../link /proc/self/root/link /proc/1/cwd/link /dev/pts/../../link",
                "old old old old old",
            ),
            (&format!("cat {}", real.display()), MISSING),
            (
                "cd /proc/1; env pwd; readlink /proc/self/cwd; ls /proc/self/cwd/fdinfo",
                "/proc/1 /proc/1 0 1 2",
            ),
            ("cd /proc/self; ls ../../etc", "group mtab passwd"),
            ("ls /dev", "fd full null ptmx pts random shm stderr stdin stdout tty urandom zero"),
            ("stat -c '%u %a %Y' /data /dev/null /proc/1", "7 750 1000 0 666 1704067200 0 555 1704067200"),
            (
                "echo $HOME $HOSTNAME; cat /proc/sys/kernel/hostname /sys/devices/system/cpu/online",
                "/root box box 0-3",
            ),
            ("test -w /proc/sys/kernel/hostname || echo no", "no"),
            ("echo a | cat /dev/stdin >/dev/stderr; head -c3 /dev/urandom | wc -c", "a 3"),
            ("python3 -Sc 'import os; print(os.ttyname(os.openpty()[1]))'", "/dev/pts/0"),
            ("flock /opt/a stat -c %h /opt/a", "2"),
            (
                r#"python3 -Sc "import os, mmap; m = mmap.mmap(os.open('/link', 0), 3, prot=1)
os.system('echo map >/link'); print(m[:])""#,
                "b'map'",
            ),
            ("echo new >/link; cat /data/old", "new"),
        ],
    );
    let files = container.engine.files(&container.folder.path().join("host"), None).unwrap();
    assert_eq!(files.changed_files(Path::new("/")).unwrap(), [Path::new("/data/old")]);
    assert_eq!(fs::read_to_string(real).unwrap(), "old\n");
}

#[test]
fn the_place_of_the_image_does_not_show() {
    let script = "ls -liU --full-time / /etc /dev /dev/pts; cat /proc/self/maps /proc/self/mountinfo; od /proc/self/auxv; date +%N";
    let [first, second] = ["", ""].map(|build| Some(Container::new(build).running(IDLE)?.ask("", script)));
    assert_eq!(first, second);
}

#[test]
fn programs_start_with_the_loader_of_the_image() {
    let build = r"cd opt; cp $(ldd /bin/sh | grep -o '/[^ ]*/ld-[^ ]*') loader
        cc -c -fPIE $P/loaded.c; cc -shared -xc /dev/null -o libnear.so; C='cc loaded.o -pthread -o'
        $C moved -Wl,-I/opt/loader,-rpath,'$ORIGIN',--no-as-needed -L. -lnear
        $C fixed -no-pie -Wl,-I/opt/loader; $C static -static; $C lost -Wl,-I/opt/none
        echo '#!/opt/moved' >script; head -c 2000 moved >cut; chmod +x script cut; cp fixed setuid";
    let Some(mut container) = Container::new(build).running(IDLE) else { return };
    container.check(
        "app",
        &[
            ("moved", "moved /opt/moved /opt/moved 7"),
            ("fixed", "fixed /opt/fixed /opt/fixed 7"),
            ("static", "static /opt/static /opt/static 7"),
            ("setuid", "setuid /opt/setuid /opt/setuid 0"),
            ("moved again", "other /proc/self/exe /opt/moved 7"),
            ("/opt/script $(seq 9000)", "/opt/moved /opt/script /opt/moved 7"),
            ("cd /tmp; ln -s /opt/moved link; ./link", "./link ./link /opt/moved 7"),
            ("cd /tmp; cp /opt/fixed new; ./new", "./new ./new /tmp/new 7"),
            (
                r#"python3 -Sc 'import os; os.execve(os.open("/opt/moved", 0), ["a"], {})'"#,
                "a /dev/fd/3 /opt/moved 7",
            ),
            ("cd /tmp; cp /bin/sh .; ./sh -c 'echo >sh'", "Text file busy"),
            ("exec 2>&-; lost; echo $?; /opt/cut; echo $?", "127 139"),
        ],
    );
}

#[test]
fn mounts_last_as_long_as_in_docker() {
    let mut container = Container::new("ln -s /data link; echo given >../file");
    let file = Image::of_folder(container.folder.path(), |_| false).part(Path::new("file")).unwrap();
    let mut secret =
        RootMount::new("/run/secrets/key", MountSource::Text { bytes: b"key\n".into(), mode: 0o400 });
    secret.is_read_only = true;
    container.root.mounts.extend([
        secret,
        RootMount::new("/link", MountSource::Volume("data".to_owned())),
        RootMount::new("/run", MountSource::Memory { mode: 0o755 }),
        RootMount::new("/data/bound", MountSource::Copy(file.clone())),
        RootMount::new("/twin", MountSource::Copy(file)),
    ]);
    let Some(mut container) = container.running(IDLE) else { return };
    container.check(
        "",
        &[
            ("stat -c %u /data; grep -c ' /data ' /etc/mtab", "7 1"),
            ("readlink /dev/fd/3 /dev/fd/4 3</twin 4</data/bound", "/twin /data/bound"),
            ("echo >/run/secrets/key", "Read-only file system"),
            ("ln /data/old /tmp", "Invalid cross-device link"),
            ("mv /data /other", "Device or resource busy"),
            ("mkdir /run/a; for it in /new /run/a/new /data/new /data/bound; do echo $it >$it; done", ""),
        ],
    );
    let resets = [
        (Engine::kill as fn(&mut Engine, u32), "/new /data/bound /data/new old key"),
        (Engine::recreate, "/data/bound /data/new old key"),
        (Engine::wipe, "given old key"),
    ];
    for (reset, expected) in resets {
        reset(&mut container.engine, 1);
        container.start(IDLE).unwrap();
        container.check("", &[("cat /new /data/* /run/*/* 2>&-", expected)]);
    }
}

#[test]
fn the_main_process_is_init() {
    let script = "trap 'exit 3' QUIT; echo $$ $PPID; sleep 9999 & wait";
    let Some(mut container) = Container::new("").running(script) else { return };
    container.engine.signal(1, 15);
    container.check(
        "",
        &[
            ("kill -9 1; echo $PPID >/proc/1/fd/1; grep -c HOSTNAME /proc/1/environ", "1"),
            ("grep PPid /proc/$(sleep 9 >&- & echo $!)/status", "PPid: 1"),
            ("setpriv --reuid app sh -c 'echo >/dev/stdout'", DENIED),
            ("chown app /dev/stdout; setpriv --reuid app sh -c 'echo a >/dev/stdout'", "a"),
        ],
    );
    container.check(
        "app",
        &[
            ("id -G >/dev/stdout", "7 50"),
            ("echo >/proc/1/fd/1", DENIED),
            ("kill 1", "Operation not permitted"),
        ],
    );
    container.spawn("", IDLE);
    container.engine.signal(1, 3);
    assert_eq!(container.wait(1).1, Some(-9));
    container.wait(1);
    assert_eq!((&*container.log, container.exit), ("1 0\n0\n", Some(3)));
    for (has_init, signal) in [(false, 9), (true, 15)] {
        container.root.has_init = has_init;
        container.start(IDLE).unwrap();
        container.check("", &[("echo >/proc/1/fd/1", "")]);
        container.engine.signal(1, signal);
        container.wait(1);
        assert_eq!(container.exit, Some(-signal));
    }
}

#[test]
fn a_command_ends_once_or_does_not_start() {
    let Some(mut container) = Container::new("").running(IDLE) else { return };
    let mut command = Command::new(["sh", "-c", "cat; pwd; exit $CODE"].map(Into::into).into());
    (command.input, command.directory) = (b"in ".into(), Some("data".into()));
    command.environment.push(("CODE".into(), "4".into()));
    let mut wrong = [(); 3].map(|()| command.clone());
    (wrong[0].words[0], wrong[1].user, wrong[2].directory) =
        ("none".into(), Some("none".into()), Some("none".into()));
    for command in wrong {
        assert!(
            matches!(container.engine.execute(1, &command), Err(Error::Start(why)) if why.contains("none"))
        );
    }
    container.engine.execute(1, &command).unwrap();
    assert_eq!(container.wait(1), ("in /data\n".to_owned(), Some(4)));
    let number = container.spawn("", "sleep 99; :");
    container.wait(1);
    container.engine.kill_command(1, number);
    assert_eq!(container.wait(1).1, Some(-9));
    // The first process is a `sleep` too, and reaps no orphans.
    container.check("", &[("grep -ho '(sleep) .' /proc/[0-9]*/stat", "(sleep) S (sleep) Z")]);
    container.spawn("", IDLE);
    container.engine.kill(1);
    assert_eq!([container.wait(1).1, container.wait(1).1], [Some(-9), None]);
}

#[test]
fn snapshots_keep_users_and_commands_and_a_power_loss_can_take_an_owner() {
    let Some(mut container) = Container::new("").running(IDLE) else { return };
    container.ask("", "cp /bin/sh /tmp; sync; chown 9 /data/old");
    container.spawn("app", "exec /tmp/sh -c 'sleep 2; readlink /proc/$$/exe; /proc/$$/exe -c whoami'");
    container.wait(1);
    let mut snapshot = container.engine.save().unwrap();
    let mut owners = BTreeSet::new();
    for seed in 0..60 {
        container.engine = snapshot.restore().unwrap();
        container.engine.reseed(seed);
        assert_eq!(container.wait(2), ("/tmp/sh\napp\n".to_owned(), Some(0)));
        container.engine.lose_power(1);
        container.start(IDLE).unwrap();
        owners.insert(container.ask("", "stat -c %u /data/old"));
        if owners.len() > 1 {
            break;
        }
    }
    assert_eq!(Vec::from_iter(owners), ["0", "9"]);
}

const PROGRAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs");
const BASE: &str = r"mkdir etc tmp opt data; echo old >data/old
    printf 'root:x:0:0::/root:\napp:x:7:7::/data:\n' >etc/passwd; echo staff:x:50:app >etc/group";
/// The path, the mode and the owner.
const TABLE: [(&str, u32, u32); 3] = [("tmp", 0o1777, 0), ("data", 0o750, 7), ("opt/setuid", 0o4755, 0)];
const IDLE: &str = "exec sleep 9999";
const MISSING: &str = "No such file or directory";
const DENIED: &str = "Permission denied";
