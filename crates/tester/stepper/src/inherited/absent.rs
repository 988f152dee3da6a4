//! Replaces `inherited.rs` on the platforms that have no stepper.

/// There is none on this platform.
pub fn inherited_file(_: i32) -> Option<std::fs::File> {
    None
}

/// There is none on this platform.
pub fn inherited_listener(_: i32) -> Option<std::net::TcpListener> {
    None
}

/// Does not wait on this platform.
pub fn wait_for_input<T>(_: &T, _: std::time::Duration) -> bool {
    true
}
