//! Logging to standard error. Log lines contain text from peers and clients, so control characters are
//! escaped before they reach a terminal.

use log::{Log, Metadata, Record};
use ovid_agent::text::printable;

/// Installs `logger`, wrapped so that control characters are escaped.
pub(crate) fn start(logger: env_logger::Logger) {
    let level = logger.filter();
    // If the program has already installed its own logger, keep it.
    if log::set_boxed_logger(Box::new(EscapingLogger(logger))).is_ok() {
        log::set_max_level(level);
    }
}

struct EscapingLogger<L>(L);

impl<L: Log> Log for EscapingLogger<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let text = record.args().to_string();
            self.0.log(
                &Record::builder()
                    .metadata(record.metadata().clone())
                    .module_path(record.module_path())
                    .file(record.file())
                    .line(record.line())
                    .args(format_args!("{}", printable(&text, "")))
                    .build(),
            );
        }
    }

    fn flush(&self) {
        self.0.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Collects the lines that are logged.
    #[derive(Default)]
    struct RecordingLogger(Mutex<Vec<String>>);

    impl Log for RecordingLogger {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &Record<'_>) {
            self.0.lock().expect("not poisoned").push(format!("{} {}", record.level(), record.args()));
        }

        fn flush(&self) {}
    }

    #[test]
    fn control_characters_of_a_record_are_escaped() {
        let logger = EscapingLogger(RecordingLogger::default());
        logger.log(&Record::builder().level(log::Level::Warn).args(format_args!("a\x1b[2J\nb")).build());
        assert_eq!(*logger.0.0.lock().expect("not poisoned"), ["WARN a\\u{1b}[2J␤b"]);
    }
}
