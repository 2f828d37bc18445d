//! Certificates and keys as users give them: the path of a file, or PEM text.

use std::fmt;
use std::path::{Path, PathBuf};

/// A certificate or private key in PEM format. `Debug` never shows the text.
///
/// A string converts to `Text` if it contains `-----BEGIN`, and otherwise to `File`.
///
/// ```
/// use annulet::Pem;
///
/// assert_eq!(Pem::from("certs/ca.pem"), Pem::File("certs/ca.pem".into()));
/// assert!(matches!(Pem::from("-----BEGIN CERTIFICATE-----\n..."), Pem::Text(_)));
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pem {
    /// A file. The client reads it again while it runs, so a renewal needs no restart.
    File(PathBuf),
    /// The text itself. Its line breaks may have been replaced by spaces or by `\n`.
    Text(String),
}

impl From<String> for Pem {
    fn from(given: String) -> Self {
        if given.contains(BEGIN) {
            Self::Text(given)
        } else {
            Self::File(given.into())
        }
    }
}

impl From<&str> for Pem {
    fn from(given: &str) -> Self {
        given.to_owned().into()
    }
}

impl From<PathBuf> for Pem {
    fn from(path: PathBuf) -> Self {
        Self::File(path)
    }
}

impl From<&Path> for Pem {
    fn from(path: &Path) -> Self {
        Self::File(path.to_owned())
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "File({:?})", redacted(&path.to_string_lossy())),
            Self::Text(_) => f.write_str("Text(..)"),
        }
    }
}

/// A user's text as a message may quote it. A key may be given in the wrong place, or encoded in
/// base64 once more, and must not reach a log then.
pub(crate) fn redacted(text: &str) -> &str {
    let is_encoded = |letter: char| letter.is_ascii_alphanumeric() || "+/=%".contains(letter);
    let mut runs = text.split(|letter| !is_encoded(letter));
    if text.contains("-----") || runs.any(|run| run.len() >= LINE_LENGTH) {
        "(hidden, because it may be key material)"
    } else {
        text
    }
}

/// Restores the line breaks that environment files and web forms replace by spaces or by `\n`.
pub(crate) fn with_line_breaks(text: &str) -> String {
    let text = text.replace("\\n", "\n").replace("\\r", "\n");
    let lines = |part: &str| {
        if part.starts_with("BEGIN ") || part.starts_with("END ") {
            return format!("-----{part}-----\n");
        }
        let words = part.split_whitespace();
        words.flat_map(|word| [word, "\n"]).collect()
    };
    text.split("-----").map(lines).collect()
}

const BEGIN: &str = "-----BEGIN";
/// Characters in a line of PEM text, and in the shortest private key.
const LINE_LENGTH: usize = 64;
