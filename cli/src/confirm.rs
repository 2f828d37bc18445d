//! Asking the person at the terminal before something is lost for good.

use crate::failure::Failure;
use std::io::{BufRead, Write};

/// Whether they type this word.
pub(crate) fn confirmed(word: &str) -> Result<bool, Failure> {
    let failed = |error| {
        Failure::failed(format!(
            "cannot read the confirmation from the terminal: {error}"
        ))
    };
    let mut err = std::io::stderr().lock();
    write!(err, "type `{word}` to continue: ")
        .and_then(|()| err.flush())
        .map_err(failed)?;
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .map_err(failed)?;
    Ok(line.trim() == word)
}
