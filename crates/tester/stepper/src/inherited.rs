//! The descriptors through which a person debugs a run. They are here because adopting one needs `unsafe`.

use std::fs::File;
use std::net::TcpListener;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::time::Duration;

use crate::sys;

/// A duplicate of a descriptor that this process has inherited. Unless that is a standard stream, child
/// processes no longer inherit it.
pub fn inherited_file(number: i32) -> Option<File> {
    // SAFETY: neither call takes a pointer, and the second returns a new descriptor.
    let copy = unsafe {
        if number > libc::STDERR_FILENO {
            libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC);
        }
        sys::new_descriptor(libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 3).into())
    };
    copy.ok().map(File::from)
}

/// Like [`inherited_file`], for a socket that listens on a loopback address.
pub fn inherited_listener(number: i32) -> Option<TcpListener> {
    let listener = TcpListener::from(OwnedFd::from(inherited_file(number)?));
    listener.local_addr().ok()?.ip().is_loopback().then_some(listener)
}

/// Returns whether a file can be read, after waiting for that in real time.
pub fn wait_for_input(file: &impl AsFd, limit: Duration) -> bool {
    let mut entry = libc::pollfd { fd: file.as_fd().as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer and the count describe `entry`.
    unsafe { libc::poll(&raw mut entry, 1, limit.as_millis().try_into().unwrap_or(i32::MAX)) > 0 }
}
