//! Starts a program under ptrace and a seccomp filter.

use std::ffi::{CString, OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::ptr::null;

use libc::{c_char, c_int, c_long};

use super::call::{self, Call};
use super::injection::BOUNDARY;
use super::tracee::Tracee;
use super::{Interceptor, ProcessIds};
use crate::sys;
use crate::{Error, Program};

/// What differs between real and virtual time.
pub(crate) struct Launch {
    /// Standard input, and the following streams. The program inherits the remaining ones.
    pub(crate) streams: Vec<OwnedFd>,
    pub(crate) environment: Vec<(OsString, OsString)>,
    /// Where the program may be, in order. Without any, it is looked up in this process's `PATH`.
    pub(crate) paths: Vec<PathBuf>,
    pub(crate) filter: Vec<libc::sock_filter>,
    /// Replaces the ruleset of the program's host.
    pub(crate) landlock: Option<OwnedFd>,
    /// Runs in the new process, so it must be async-signal-safe.
    pub(crate) prepare: fn(),
}

/// Everything that the new process needs. It is prepared in advance because that process must not allocate.
struct Plan {
    launch: Launch,
    path: CString,
    arguments: Strings,
    paths: Vec<CString>,
    environment: Strings,
    folder: CString,
    landlock: Option<RawFd>,
    /// The process writes a byte to the first pipe when it can be traced, and reads one from the second when
    /// it is. If it fails, it writes the error number and what failed to the first.
    pipes: [OwnedFd; 2],
}

/// An array of C strings that ends with a null pointer.
struct Strings {
    pointers: Vec<*const c_char>,
    _owner: Vec<CString>,
}

impl Interceptor {
    /// Returns the program's first process, stopped at the end of `execve`.
    pub(crate) fn launch(&mut self, program: &Program, launch: Launch) -> Result<Tracee, Error> {
        let cannot_start = |error| Error::Start(format!("cannot start {}: {error}", program.path.display()));
        let unavailable = |what: &str, error| Error::Unavailable(format!("cannot {what}: {error}"));
        let _spawning = sys::SPAWNING.write();
        let (mut reports, theirs) = io::pipe().map_err(cannot_start)?;
        let (awaited, mut release) = io::pipe().map_err(cannot_start)?;
        let plan = Plan::new(program, launch, [theirs.into(), awaited.into()]).map_err(cannot_start)?;
        let first = plan.spawn(release.as_raw_fd()).map_err(cannot_start)?;
        drop(plan);
        if let Err(error) = reports.read_exact(&mut [0]).and_then(|()| first.seize()) {
            first.kill();
            let _ = sys::wait(first.0);
            return Err(unavailable("use ptrace", error));
        }
        release.write_all(&[0]).map_err(cannot_start)?;
        let executed = self.follow_to_exec(first);
        self.forget(first);
        if executed.is_some() {
            return Ok(first);
        }
        let mut report = Vec::new();
        reports.read_to_end(&mut report).map_err(cannot_start)?;
        let Some((&errno, what)) = report.split_first() else {
            return Err(Error::Lost("it was killed during startup".to_owned()));
        };
        let error = io::Error::from_raw_os_error(errno.into());
        match &*String::from_utf8_lossy(what) {
            EXECUTE => Err(cannot_start(error)),
            what => Err(unavailable(what, error)),
        }
    }

    fn follow_to_exec(&mut self, first: Tracee) -> Option<()> {
        let mut is_probed = false;
        loop {
            let (_, status) = sys::wait(first.0).ok().filter(|(_, status)| libc::WIFSTOPPED(*status))?;
            match status >> 16 {
                libc::PTRACE_EVENT_EXEC => return Some(()),
                // The first call is `chdir(".")`. If the next stop does not show its result, it is the entry.
                libc::PTRACE_EVENT_SECCOMP if !std::mem::replace(&mut is_probed, true) => {
                    first.resume_to_call_boundary();
                    self.next_stop_of(first)?;
                    self.has_late_entry = call::result(first) != Some(0);
                }
                libc::PTRACE_EVENT_SECCOMP => {
                    self.enter(
                        &Call { tracee: first, process: first, registers: first.registers()? },
                        &first,
                    );
                }
                _ if status >> 8 == BOUNDARY => self.leave(first),
                _ => {}
            }
            self.resume(first, 0);
        }
    }
}

/// Until it executes the program, the first process knows only itself.
impl ProcessIds for Tracee {
    fn real(&self, id: i32) -> Option<Tracee> {
        (id == self.0).then_some(*self)
    }

    fn shown(&self, tracee: Tracee) -> i32 {
        tracee.0
    }
}

impl Strings {
    fn new(strings: impl Iterator<Item = Vec<u8>>) -> io::Result<Self> {
        let owner = strings.map(CString::new).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { pointers: owner.iter().map(|it| it.as_ptr()).chain([null()]).collect(), _owner: owner })
    }
}

impl Plan {
    fn new(program: &Program, launch: Launch, pipes: [OwnedFd; 2]) -> io::Result<Self> {
        let bytes = |text: &OsStr| text.as_bytes().to_vec();
        let name = bytes(program.path.as_os_str());
        let arguments = program.arguments.iter().map(|argument| bytes(argument));
        let variables =
            launch.environment.iter().map(|(name, value)| [bytes(name), bytes(value)].join(&b'='));
        Ok(Self {
            path: CString::new(name.clone())?,
            paths: launch
                .paths
                .iter()
                .map(|it| CString::new(bytes(it.as_os_str())))
                .collect::<Result<_, _>>()?,
            arguments: Strings::new(std::iter::once(name).chain(arguments))?,
            environment: Strings::new(variables)?,
            folder: CString::new(bytes(program.folder.as_os_str()))?,
            landlock: launch
                .landlock
                .as_ref()
                .map(AsRawFd::as_raw_fd)
                .or(program.host.as_ref().and_then(|it| it.landlock)),
            launch,
            pipes,
        })
    }

    fn spawn(&self, release: RawFd) -> io::Result<Tracee> {
        // SAFETY: the child runs only `execute`, which never returns and, as the child of a threaded process
        // must, neither allocates nor locks. It has no further use for `release`.
        unsafe {
            match sys::check(libc::fork().into())? {
                0 => {
                    libc::close(release);
                    self.execute()
                }
                pid => Ok(Tracee(pid as i32)),
            }
        }
    }

    /// # Safety
    /// Call this only in a newly forked process, since it replaces descriptors that other values own.
    unsafe fn execute(&self) -> ! {
        let filter = &self.launch.filter;
        let filter = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
        // SAFETY: every pointer is null where the call permits it, or refers to a live buffer of the given
        // size. The Rust runtime keeps descriptors 0 to 2 open, so `streams` has none of these numbers.
        // glibc's `execvpe` does not allocate.
        unsafe {
            libc::setsid();
            sys::control(libc::PR_SET_DUMPABLE, 1, 0);
            let mut byte = [0_u8];
            libc::write(self.pipes[0].as_raw_fd(), byte.as_ptr().cast(), 1);
            // The end of the input means that the parent died before it could trace this process.
            if libc::read(self.pipes[1].as_raw_fd(), byte.as_mut_ptr().cast(), 1) != 1 {
                libc::_exit(1);
            }
            for (number, stream) in (0..).zip(&self.launch.streams) {
                libc::dup2(stream.as_raw_fd(), number);
            }
            if libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) != 0 {
                for number in 3..INHERITED_MAX {
                    libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC);
                }
            }
            for signal in 1..=64 {
                libc::signal(signal, libc::SIG_DFL);
            }
            libc::syscall(libc::SYS_rt_sigprocmask, libc::SIG_SETMASK, [0_u64].as_ptr(), 0_usize, 8_usize);
            self.require(libc::chdir(self.folder.as_ptr()).into(), "enter the working directory");
            (self.launch.prepare)();
            self.require(sys::control(libc::PR_SET_NO_NEW_PRIVS, 1, 0), "use seccomp");
            if let Some(ruleset) = self.landlock {
                self.require(libc::syscall(libc::SYS_landlock_restrict_self, ruleset, 0), "use Landlock");
            }
            // Without the flag, Linux before 5.16 slows down every filtered process. gVisor lacks it.
            let (mode, flag) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW);
            if libc::syscall(libc::SYS_seccomp, mode, flag, &raw const filter) != 0 {
                let mode = libc::SECCOMP_MODE_FILTER.into();
                self.require(
                    sys::control(libc::PR_SET_SECCOMP, mode, &raw const filter as usize),
                    "use seccomp",
                );
            }
            libc::chdir(c".".as_ptr());
            let (arguments, environment) = (&self.arguments.pointers, &self.environment.pointers);
            if self.paths.is_empty() {
                libc::execvpe(self.path.as_ptr(), arguments.as_ptr(), environment.as_ptr());
            }
            let mut errno = libc::ENOENT;
            for path in &self.paths {
                libc::execve(path.as_ptr(), arguments.as_ptr(), environment.as_ptr());
                // A file that cannot be executed says more than a missing one.
                if errno == libc::ENOENT {
                    errno = *libc::__errno_location();
                }
                *libc::__errno_location() = errno;
            }
        }
        self.give_up(EXECUTE)
    }

    fn require(&self, result: c_long, purpose: &str) {
        if result == -1 {
            self.give_up(purpose);
        }
    }

    fn give_up(&self, purpose: &str) -> ! {
        let errno = [io::Error::last_os_error().raw_os_error().unwrap_or(0) as u8];
        // SAFETY: both buffers have the given sizes.
        unsafe {
            libc::write(self.pipes[0].as_raw_fd(), errno.as_ptr().cast(), 1);
            libc::write(self.pipes[0].as_raw_fd(), purpose.as_ptr().cast(), purpose.len());
            libc::_exit(1)
        }
    }
}

const EXECUTE: &str = "execute";
/// Before Linux 5.11, only inherited descriptors below this number are closed.
const INHERITED_MAX: c_int = 1024;
