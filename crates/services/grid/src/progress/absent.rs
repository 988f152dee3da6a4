//! Replaces `progress.rs` in a build without the feature `full`. That build shows no progress bars.

#[derive(Debug)]
pub struct ProgressBar;

pub fn bar(_template: &str, _len: Option<u64>) -> ProgressBar {
    ProgressBar
}

impl ProgressBar {
    pub fn set_message(&self, _message: String) {}

    pub fn inc(&self, _delta: u64) {}

    pub fn finish_and_clear(&self) {}
}
