//! Turns the arguments and the result of a call into text.

use std::fmt;
use std::hash::Hasher as _;
use std::mem::offset_of;

use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::table::{self, Flag};

#[derive(Clone)]
pub(super) struct Decoded {
    number: i64,
    arguments: [u64; 6],
    /// The kind and the text of each argument.
    texts: Vec<(u8, String)>,
}

impl Decoded {
    /// Reads the arguments at the entry of a call.
    pub(super) fn new(tracee: Tracee, number: i64, arguments: [u64; 6]) -> Self {
        let mut texts = Vec::new();
        for (index, kind) in signature(number, arguments).bytes().enumerate() {
            let next = arguments.get(index + 1).copied().unwrap_or(0);
            let text = input(tracee, kind, arguments[index], next);
            texts.push((kind, text.unwrap_or_else(|_| ADDRESS.to_owned())));
        }
        Self { number, arguments, texts }
    }

    /// Reads what the call has stored, and returns the text of its result.
    pub(super) fn finish(&mut self, tracee: Tracee, result: i64) -> String {
        if (-4095..0).contains(&result) {
            let name = ERRORS.split_whitespace().nth(-result as usize);
            return name.map_or_else(|| format!("error {}", -result), str::to_owned);
        }
        for ((kind, text), address) in self.texts.iter_mut().zip(self.arguments) {
            let stored = match kind {
                b'o' | b'V' if is_in_proc(tracee, self.arguments[0]) => continue,
                b'o' => buffer(tracee, address, result as u64),
                b'V' => first_buffer(tracee, address, result as u64),
                b'H' => message(tracee, address, result as u64),
                b'P' => tracee.read_words(address).map(|[both]| format!("[{}, {}]", both as i32, both >> 32)),
                _ => continue,
            };
            if let Ok(stored) = stored {
                *text = stored;
            }
        }
        if table::row(self.number).has(Flag::GivesAddress) { ADDRESS.to_owned() } else { result.to_string() }
    }

    /// Whether the result is an error other than those that healthy programs get all the time.
    pub(super) fn is_notable_failure(&self, result: i64) -> bool {
        let routine =
            [libc::EAGAIN, libc::EINTR, libc::ENOTTY, libc::ESPIPE, libc::EINPROGRESS, libc::ECHILD];
        (-4095..0).contains(&result)
            && !routine.contains(&(-result as i32))
            && !table::row(self.number).has(Flag::OftenFails)
    }
}

impl fmt::Display for Decoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.texts.iter().filter(|(kind, _)| *kind != b'-');
        let texts: Vec<&str> = used.map(|(_, text)| text.as_str()).collect();
        write!(f, "{}({})", table::name(self.number), texts.join(", "))
    }
}

/// An argument that a command does not use holds whatever was in its register, so it must not appear.
fn signature(number: i64, [_, second, third, ..]: [u64; 6]) -> &'static str {
    let (row, command) = (table::row(number), second as i32);
    match row.name {
        "open" if command & libc::O_CREAT == 0 => "sx",
        "openat" if third as i32 & libc::O_CREAT == 0 => "dsx",
        "fcntl" if matches!(command, libc::F_SETFD | libc::F_SETFL) => "iix",
        "fcntl" if matches!(command, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) => "iii",
        "futex" if matches!(command & libc::FUTEX_CMD_MASK, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            "pxit"
        }
        _ => row.signature,
    }
}

fn input(tracee: Tracee, kind: u8, value: u64, next: u64) -> Result<String, Errno> {
    Ok(match kind {
        b'?' => "...".to_owned(),
        b'd' if value as i32 == libc::AT_FDCWD => "AT_FDCWD".to_owned(),
        b'i' | b'd' => (value as i32).to_string(),
        b'z' => (value as i64).to_string(),
        b'x' => format!("{:#x}", value as u32),
        b'm' => format!("0{:o}", value as u16),
        _ if value == 0 => "NULL".to_owned(),
        b's' => quoted(&tracee.read_string(value)?),
        b'b' => buffer(tracee, value, next)?,
        b'v' if next > 0 => first_buffer(tracee, value, u64::MAX)?,
        b'h' => message(tracee, value, u64::MAX)?,
        b'a' => socket_address(&Address(tracee.read(value, (next as u32).min(128) as usize)?)),
        b't' => {
            let [seconds, nanoseconds] = tracee.read_words(value)?;
            format!("{seconds}.{nanoseconds:09}")
        }
        _ => ADDRESS.to_owned(),
    })
}

fn socket_address(address: &Address) -> String {
    match (address.to_inet(), address.path()) {
        (Some(inet), _) => inet.to_string(),
        (_, Some(name @ [0, ..])) => quoted(name),
        // The bytes after the end of a path need not be initialised.
        (_, Some(path)) => quoted(path.split(|&byte| byte == 0).next().unwrap_or_default()),
        _ => ADDRESS.to_owned(),
    }
}

fn message(tracee: Tracee, header: u64, length_max: u64) -> Result<String, Errno> {
    match tracee.read_words(header.wrapping_add(offset_of!(libc::msghdr, msg_iov) as u64))? {
        [_, 0] => Ok("[]".to_owned()),
        [vector, _] => first_buffer(tracee, vector, length_max),
    }
}

fn first_buffer(tracee: Tracee, vector: u64, length_max: u64) -> Result<String, Errno> {
    let [address, length] = tracee.read_words(vector)?;
    Ok(format!("[{}]", buffer(tracee, address, length.min(length_max))?))
}

fn buffer(tracee: Tracee, address: u64, length: u64) -> Result<String, Errno> {
    let start = tracee.read(address, length.min(SHOWN_BYTES_MAX) as usize)?;
    if length <= SHOWN_BYTES_MAX {
        return Ok(quoted(&start));
    }
    // With a hash of the rest, a comparison of two logs finds the very call.
    let mut hasher = crate::FixedHasher::default();
    hasher.write(&tracee.read(address, length.min(HASHED_BYTES_MAX) as usize)?);
    Ok(format!("{}...#{:08x}", quoted(&start), hasher.finish() as u32))
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Runtimes look for their stack in /proc, whose files list addresses. The stepper generates some of them.
fn is_in_proc(tracee: Tracee, descriptor: u64) -> bool {
    let path = std::fs::read_link(tracee.proc_path(&format!("fd/{descriptor}"))).unwrap_or_default();
    path.starts_with("/proc") || crate::linux::kernel::setup::is_generated(&path)
}

const ADDRESS: &str = "*";
const HASHED_BYTES_MAX: u64 = 1 << 20;
const SHOWN_BYTES_MAX: u64 = 48;

/// The names of the error numbers from 0 on.
const ERRORS: &str = "
    - EPERM ENOENT ESRCH EINTR EIO ENXIO E2BIG ENOEXEC EBADF ECHILD EAGAIN ENOMEM EACCES EFAULT ENOTBLK
    EBUSY EEXIST EXDEV ENODEV ENOTDIR EISDIR EINVAL ENFILE EMFILE ENOTTY ETXTBSY EFBIG ENOSPC ESPIPE EROFS
    EMLINK EPIPE EDOM ERANGE EDEADLK ENAMETOOLONG ENOLCK ENOSYS ENOTEMPTY ELOOP - ENOMSG EIDRM ECHRNG
    EL2NSYNC EL3HLT EL3RST ELNRNG EUNATCH ENOCSI EL2HLT EBADE EBADR EXFULL ENOANO EBADRQC EBADSLT - EBFONT
    ENOSTR ENODATA ETIME ENOSR ENONET ENOPKG EREMOTE ENOLINK EADV ESRMNT ECOMM EPROTO EMULTIHOP EDOTDOT
    EBADMSG EOVERFLOW ENOTUNIQ EBADFD EREMCHG ELIBACC ELIBBAD ELIBSCN ELIBMAX ELIBEXEC EILSEQ ERESTART
    ESTRPIPE EUSERS ENOTSOCK EDESTADDRREQ EMSGSIZE EPROTOTYPE ENOPROTOOPT EPROTONOSUPPORT ESOCKTNOSUPPORT
    EOPNOTSUPP EPFNOSUPPORT EAFNOSUPPORT EADDRINUSE EADDRNOTAVAIL ENETDOWN ENETUNREACH ENETRESET
    ECONNABORTED ECONNRESET ENOBUFS EISCONN ENOTCONN ESHUTDOWN ETOOMANYREFS ETIMEDOUT ECONNREFUSED EHOSTDOWN
    EHOSTUNREACH EALREADY EINPROGRESS ESTALE EUCLEAN ENOTNAM ENAVAIL EISNAM EREMOTEIO EDQUOT ENOMEDIUM
    EMEDIUMTYPE ECANCELED ENOKEY EKEYEXPIRED EKEYREVOKED EKEYREJECTED EOWNERDEAD ENOTRECOVERABLE";
