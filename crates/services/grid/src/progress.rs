//! Progress bars on standard error.

use std::time::Duration;

pub(crate) use indicatif::ProgressBar;
use indicatif::ProgressStyle;

/// A progress bar, or a spinner if `len` is `None`. Prints nothing if standard error is not a terminal.
pub fn bar(template: &str, len: Option<u64>) -> ProgressBar {
    let bar = len.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    bar.set_style(ProgressStyle::with_template(template).expect("the templates are valid"));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
