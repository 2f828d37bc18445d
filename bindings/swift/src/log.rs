//! The core's events, for the application's log.

use annulet::facade;

/// See [`facade::LogRecord`].
#[derive(uniffi::Record)]
pub(crate) struct LogRecord {
    is_warning: bool,
    message: String,
}

#[uniffi::export]
fn take_logs() -> Vec<LogRecord> {
    let convert = |record: facade::LogRecord| LogRecord {
        is_warning: record.is_warning,
        message: record.message,
    };
    facade::take_logs().into_iter().map(convert).collect()
}
