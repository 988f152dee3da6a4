//! Starts a program in new user, PID and mount namespaces.
//!
//! The namespace's first process, its *init*, mounts the file systems and forks the program. It then stays
//! stopped for good. Killing it makes the kernel kill every process in the namespace.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::ptr::null;

use libc::{c_char, c_int, c_long};

use super::tracee::Tracee;
use super::{environment, filter, sys};
use crate::{Error, Program, WORKING_DIRECTORY};

/// Dropping this value kills and reaps all processes of the program.
pub(super) struct Namespace {
    pub(super) init: Tracee,
    pub(super) pidfd: OwnedFd,
}

pub(super) struct Pipes {
    pub(super) input: File,
    /// The device and inode of standard output and of standard error. Writes to them are emulated, so the
    /// pipes stay empty.
    pub(super) identities: [(u64, u64); 2],
    readers: [File; 2],
}

/// Everything that the new processes need. It is prepared in advance because they must not allocate.
struct Plan {
    streams: [OwnedFd; 3],
    path: CString,
    arguments: Strings,
    environment: Strings,
    folder: CString,
    working_directory: CString,
    user_map: String,
    group_map: String,
    last_pid: String,
    is_server: bool,
    filter: Vec<libc::sock_filter>,
}

/// An array of C strings that ends with a null pointer.
struct Strings {
    pointers: Vec<*const c_char>,
    _owner: Vec<CString>,
}

/// Returns the program's first process, stopped at the end of `execve`.
pub(super) fn launch(program: &Program) -> Result<(Namespace, Pipes, Tracee), Error> {
    let cannot_start = |error| Error::Start(format!("cannot start {}: {error}", program.path.display()));
    let unavailable = |what: &str, error| Error::Unavailable(format!("cannot {what}: {error}. {ADVICE}"));
    sys::raise_file_limit();
    let spawning = sys::SPAWNING.write();
    let (mut pipes, streams) = Pipes::new().map_err(cannot_start)?;
    let plan = Plan::new(program, streams).map_err(cannot_start)?;
    let namespace = plan.spawn().map_err(|error| unavailable("create namespaces", error))?;
    drop(plan);
    // Init writes a byte when it has closed the inherited descriptors, and reads one before it continues.
    pipes.readers[0].read_exact(&mut [0]).map_err(cannot_start)?;
    drop(spawning);
    namespace.init.seize().map_err(|error| unavailable("use ptrace", error))?;
    pipes.input.write_all(&[0]).map_err(cannot_start)?;
    sys::set_blocking(&pipes.input, false);
    if let Some(first) = follow_to_exec(namespace.init) {
        return Ok((namespace, pipes, first));
    }
    drop(namespace);
    let mut report = Vec::new();
    pipes.readers[1].read_to_end(&mut report).map_err(cannot_start)?;
    let Some((&errno, what)) = report.split_first() else {
        return Err(Error::Lost("it was killed during startup".to_owned()));
    };
    let error = io::Error::from_raw_os_error(errno.into());
    match &*String::from_utf8_lossy(what) {
        EXECUTE => Err(cannot_start(error)),
        what => Err(unavailable(what, error)),
    }
}

fn follow_to_exec(init: Tracee) -> Option<Tracee> {
    let follow = |tracee: Tracee, event: c_int| loop {
        let (_, status) = sys::wait(tracee.0).ok().filter(|(_, status)| libc::WIFSTOPPED(*status))?;
        if status >> 16 == event {
            return Some(tracee);
        }
        tracee.resume(0);
    };
    follow(follow(init, libc::PTRACE_EVENT_FORK)?.event_subject()?, libc::PTRACE_EVENT_EXEC)
}

impl Drop for Namespace {
    fn drop(&mut self) {
        sys::kill(&self.pidfd);
        // Init exits only after the tracer has reaped every other thread of the namespace.
        while sys::is_child(&self.pidfd) && sys::wait(-1).is_ok() {}
    }
}

impl Pipes {
    /// Returns the stepper's ends and the program's ends.
    fn new() -> io::Result<(Self, [OwnedFd; 3])> {
        let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
        let readers = [output.0, errors.0].map(|reader| File::from(OwnedFd::from(reader)));
        let identity = |file: &File| file.metadata().map(|metadata| (metadata.dev(), metadata.ino()));
        let identities = [identity(&readers[0])?, identity(&readers[1])?];
        let pipes = Self { input: OwnedFd::from(input.1).into(), identities, readers };
        Ok((pipes, [input.0.into(), output.1.into(), errors.1.into()]))
    }
}

impl Strings {
    fn new(strings: impl Iterator<Item = Vec<u8>>) -> io::Result<Self> {
        let owner = strings.map(CString::new).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { pointers: owner.iter().map(|it| it.as_ptr()).chain([null()]).collect(), _owner: owner })
    }
}

impl Plan {
    fn new(program: &Program, streams: [OwnedFd; 3]) -> io::Result<Self> {
        let bytes = |text: &OsStr| text.as_bytes().to_vec();
        let name = bytes(program.path.as_os_str());
        let arguments = program.arguments.iter().map(|argument| bytes(argument));
        let variables = environment::variables(program.is_server).into_iter();
        // SAFETY: these calls take no arguments and cannot fail.
        let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
        Ok(Self {
            streams,
            path: CString::new(name.clone())?,
            arguments: Strings::new(std::iter::once(name).chain(arguments))?,
            environment: Strings::new(
                variables.map(|(name, value)| [bytes(&name), bytes(&value)].join(&b'=')),
            )?,
            folder: CString::new(bytes(program.folder.canonicalize()?.as_os_str()))?,
            working_directory: CString::new(WORKING_DIRECTORY)?,
            user_map: format!("{user} {user} 1"),
            group_map: format!("{group} {group} 1"),
            last_pid: (program.pid.clamp(2, 32_000) - 1).to_string(),
            is_server: program.is_server,
            filter: filter::program(program.is_server),
        })
    }

    fn spawn(&self) -> io::Result<Namespace> {
        use std::os::fd::FromRawFd as _;
        let flags = libc::CLONE_NEWUSER | libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::CLONE_PIDFD;
        let (flags, mut pidfd) = (c_long::from(flags | libc::SIGCHLD), -1);
        // SAFETY: without `CLONE_VM` this is a fork. The child runs only `init`, which never returns and, as
        // the child of a threaded process must, neither allocates nor locks. In the parent, a successful call
        // has stored a new descriptor in `pidfd`.
        unsafe {
            match sys::check(libc::syscall(
                libc::SYS_clone,
                flags,
                0_usize,
                &raw mut pidfd,
                0_usize,
                0_usize,
            ))? {
                0 => self.init(),
                pid => Ok(Namespace { init: Tracee(pid as i32), pidfd: OwnedFd::from_raw_fd(pidfd) }),
            }
        }
    }

    /// # Safety
    /// Call this only in a newly forked process, since it closes descriptors that other values own.
    unsafe fn init(&self) -> ! {
        // SAFETY: every pointer is null where the call permits it, or refers to a live buffer of the given
        // size. The Rust runtime keeps descriptors 0 to 2 open, so `streams` has none of these numbers.
        unsafe {
            libc::setpgid(0, 0);
            for (number, stream) in (0..).zip(&self.streams) {
                libc::dup2(stream.as_raw_fd(), number);
            }
            let closed = libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
            let mut byte = [0_u8];
            libc::write(1, byte.as_ptr().cast(), 1);
            require(closed, "use close_range, which needs Linux 5.9");
            // The end of the input means that the stepper died before it could trace this process.
            if libc::read(0, byte.as_mut_ptr().cast(), 1) != 1 {
                libc::_exit(1);
            }
            self.set_up_namespaces();
            // Ignoring SIGCHLD makes the kernel reap orphans, although init never runs again.
            libc::signal(libc::SIGCHLD, libc::SIG_IGN);
            if require(libc::syscall(libc::SYS_fork), "fork") == 0 {
                self.execute();
            }
            libc::_exit(1)
        }
    }

    fn set_up_namespaces(&self) {
        write_file(c"/proc/self/setgroups", "deny", "set up a user namespace");
        write_file(c"/proc/self/uid_map", &self.user_map, "set up a user namespace");
        write_file(c"/proc/self/gid_map", &self.group_map, "set up a user namespace");
        mount(c"none", c"/", c"", libc::MS_REC | libc::MS_PRIVATE);
        // Enter the folder first, because the next mounts may hide it.
        change_directory(&self.folder);
        mount(c"proc", c"/proc", c"proc", libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC);
        mount(c"tmpfs", c"/dev/shm", c"tmpfs", libc::MS_NOSUID | libc::MS_NODEV);
        if !self.is_server {
            // SAFETY: the path is a C string.
            require(unsafe { libc::mkdir(self.working_directory.as_ptr(), 0o700) }.into(), "create a folder");
            mount(c".", &self.working_directory, c"", libc::MS_BIND | libc::MS_REC);
            change_directory(&self.working_directory);
        }
        for (path, replacement, text) in FIXED_FILES {
            write_file(replacement, text, "write to /dev/shm");
            mount(replacement, path, c"", libc::MS_BIND);
        }
        write_file(c"/proc/sys/kernel/ns_last_pid", &self.last_pid, "choose process ids");
    }

    fn execute(&self) -> ! {
        // The stack limit decides where memory is mapped.
        sys::set_soft_limit(libc::RLIMIT_STACK, 8 << 20);
        sys::set_soft_limit(libc::RLIMIT_NOFILE, 1024);
        sys::set_soft_limit(libc::RLIMIT_CORE, 0);
        let filter =
            libc::sock_fprog { len: self.filter.len() as u16, filter: self.filter.as_ptr().cast_mut() };
        // `STICKY_TIMEOUTS` keeps `select` from writing the remaining real time into the program's memory.
        let personality = (libc::ADDR_NO_RANDOMIZE | libc::STICKY_TIMEOUTS) as u64;
        let prctl = |option: c_int, first: u64, second: usize| {
            // SAFETY: the only pointer passed below is to `filter`, which is alive and only read.
            unsafe { libc::syscall(libc::SYS_prctl, option, first, second, 0_usize, 0_usize) }
        };
        // SAFETY: the signal mask has the given size, and the arguments of `execvpe` are C strings and
        // null-terminated arrays of them. glibc's `execvpe` does not allocate.
        unsafe {
            if self.is_server {
                libc::close(0);
                require(libc::open(c"/dev/null".as_ptr(), libc::O_RDONLY).into(), "open /dev/null");
            }
            for signal in 1..=64 {
                libc::signal(signal, libc::SIG_DFL);
            }
            libc::syscall(libc::SYS_rt_sigprocmask, libc::SIG_SETMASK, [0_u64].as_ptr(), 0_usize, 8_usize);
            require(libc::personality(personality).into(), "disable address randomization");
            require(prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV as u64, 0), "trap the rdtsc instruction");
            require(prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0), "use seccomp");
            let mode = libc::SECCOMP_MODE_FILTER.into();
            require(prctl(libc::PR_SET_SECCOMP, mode, &raw const filter as usize), "use seccomp");
            let (arguments, environment) = (&self.arguments.pointers, &self.environment.pointers);
            libc::execvpe(self.path.as_ptr(), arguments.as_ptr(), environment.as_ptr());
        }
        give_up(EXECUTE)
    }
}

fn write_file(path: &CStr, text: &str, purpose: &str) {
    // SAFETY: the path is a C string, `text` has the given size, and only the new descriptor is closed.
    unsafe {
        let file = libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_CREAT, 0o600);
        require(file.into(), purpose);
        require(libc::write(file, text.as_ptr().cast(), text.len()) as c_long, purpose);
        libc::close(file);
    }
}

fn mount(source: &CStr, target: &CStr, kind: &CStr, flags: u64) {
    // SAFETY: the arguments are C strings, and the data may be null.
    let result = unsafe { libc::mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, null()) };
    require(result.into(), "mount file systems in a namespace");
}

fn change_directory(path: &CStr) {
    // SAFETY: the path is a C string.
    require(unsafe { libc::chdir(path.as_ptr()) }.into(), "enter the working directory");
}

fn require(result: c_long, purpose: &str) -> c_long {
    if result == -1 { give_up(purpose) } else { result }
}

/// Reports the error number and what failed on standard error, and exits the new process.
fn give_up(purpose: &str) -> ! {
    let errno = [io::Error::last_os_error().raw_os_error().unwrap_or(0) as u8];
    // SAFETY: both buffers have the given sizes.
    unsafe {
        libc::write(2, errno.as_ptr().cast(), 1);
        libc::write(2, purpose.as_ptr().cast(), purpose.len());
        libc::_exit(1)
    }
}

const EXECUTE: &str = "execute";
const ADVICE: &str = "It needs ptrace and user namespaces, which containers and some distributions forbid";

/// Files that runtimes read and whose contents vary, each with the path and the text of its constant
/// replacement.
const FIXED_FILES: [(&CStr, &CStr, &str); 5] = [
    (
        c"/proc/cpuinfo",
        c"/dev/shm/.cpuinfo",
        "processor\t: 0\nmodel name\t: virtual\ncpu MHz\t\t: 1000.000\n",
    ),
    (c"/proc/uptime", c"/dev/shm/.uptime", "1000.00 1000.00\n"),
    (c"/proc/loadavg", c"/dev/shm/.loadavg", "0.00 0.00 0.00 1/1 1\n"),
    (
        c"/proc/stat",
        c"/dev/shm/.stat",
        "cpu  0 0 0 0 0 0 0 0 0 0\ncpu0 0 0 0 0 0 0 0 0 0 0\nbtime 1704066200\n",
    ),
    (
        c"/proc/meminfo",
        c"/dev/shm/.meminfo",
        "MemTotal: 4194304 kB\nMemFree: 4194304 kB\nMemAvailable: 4194304 kB\nSwapTotal: 0 kB\nSwapFree: 0 kB\n",
    ),
];
