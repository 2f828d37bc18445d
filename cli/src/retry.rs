//! The retry schedule of bulk commands.

use std::time::Duration;

/// The pauses between attempts: long enough for a node to restart, short enough for a user to wait.
pub(crate) const PAUSES: [Duration; 4] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(5),
];

/// Repeats an idempotent call after retryable errors. `attempt` is told whether it is a retry, and
/// `say` announces each retry of `what`.
pub(crate) async fn repeat<T>(
    what: &str,
    mut attempt: impl AsyncFnMut(bool) -> annulet::Result<T>,
    say: impl Fn(&str),
) -> annulet::Result<T> {
    let mut result = attempt(false).await;
    for pause in PAUSES {
        match &result {
            Err(error) if error.is_retryable() => say(&again(what, error, pause)),
            Ok(_) | Err(_) => break,
        }
        tokio::time::sleep(pause).await;
        result = attempt(true).await;
    }
    result
}

/// The note that announces a retry.
pub(crate) fn again(what: &str, why: &annulet::Error, pause: Duration) -> String {
    let pause = humantime::format_duration(pause);
    format!("note: {why}; retrying {what} in {pause}")
}
