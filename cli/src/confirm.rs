//! Confirmation prompts for irreversible commands.

use crate::failure::Failure;
use crate::output;
use std::io::{BufRead, Write};

/// Warns that `what` will be deleted, and fails unless the user types the bucket's name.
pub(crate) fn confirm_deletion(bucket: &str, what: &str) -> Result<(), Failure> {
    output::note(&format!("{what} will be PERMANENTLY deleted"));
    if confirmed(bucket)? {
        return Ok(());
    }
    let why = "nothing was deleted because the deletion was not confirmed";
    Err(Failure::usage(why).advise("type the bucket name at the prompt, or pass --yes"))
}

/// Prompts for `word`, and returns whether the user typed it.
pub(crate) fn confirmed(word: &str) -> Result<bool, Failure> {
    let failed = |error| {
        Failure::failed(format!(
            "cannot read the confirmation from the terminal: {error}"
        ))
    };
    let mut err = std::io::stderr().lock();
    write!(err, "type `{}` to continue: ", output::escaped(word, &[]))
        .and_then(|()| err.flush())
        .map_err(failed)?;
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .map_err(failed)?;
    Ok(line.trim() == word)
}
