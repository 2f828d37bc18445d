//! The retry schedule of bulk commands.

use std::time::Duration;

/// The pauses between attempts: long enough for a node to restart, short enough for a user to wait.
pub(crate) const PAUSES: [Duration; 4] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(5),
];

/// The note that announces a retry.
pub(crate) fn again(what: &str, why: &annulet::Error, pause: Duration) -> String {
    let pause = humantime::format_duration(pause);
    format!("note: {why}; retrying {what} in {pause}")
}
