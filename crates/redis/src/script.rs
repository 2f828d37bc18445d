//! Lua scripts on one key. The gateway provides the [`Interpreter`].

mod cache;

pub use self::cache::Cache;
use crate::reply::printable;
use crate::{Reason, Reply};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};

/// Runs scripts for one batch of operations.
pub trait Interpreter {
    /// Runs a script, which sends its commands to `command`. If that returns a
    /// [`Reply::Refusal`], the script must end with it.
    fn run(&mut self, call: &Call, seed: u64, command: &mut dyn FnMut(&[Bytes]) -> Reply) -> Reply;

    /// Whether the batch has taken so long that further members should wait for the next one.
    fn is_batch_due(&self) -> bool;
}

/// One use of a script.
#[derive(Debug, PartialEq, Eq)]
pub struct Call {
    pub script: Arc<Script>,
    pub purpose: Purpose,
    pub database: u32,
    /// None, or the same key once or several times.
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Run,
    /// Run it without allowing writes.
    Read,
    /// Only compile it, and reply with its SHA-1.
    Load,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    pub sha: String,
    /// The source, without a shebang. Line numbers are unchanged.
    pub body: Bytes,
    /// The interpreter's compiled form, or its error.
    pub compiled: OnceLock<Result<Vec<u8>, Reply>>,
    pub(crate) is_read_only: bool,
}

impl Script {
    fn new(sha: String, source: &Bytes) -> Result<Self, Reply> {
        let mut start = 0;
        let mut is_read_only = false;
        if source.starts_with(b"#!") {
            let end = source.iter().position(|byte| *byte == b'\n');
            start = end.ok_or_else(|| Reply::error("ERR Invalid script shebang"))?;
            is_read_only = forbids_writes(&String::from_utf8_lossy(&source[2..start]))?;
        }
        Ok(Self {
            sha,
            body: Bytes::copy_from_slice(&source[start..]),
            compiled: OnceLock::new(),
            is_read_only,
        })
    }
}

/// A SHA-1 in lower-case hexadecimal digits.
pub fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// A number as the argument of a command, in Valkey's notation.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= INTEGER_MAX {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    };
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    // The exponent of the last digit.
    let last = exponent + 1 - digits;
    if (-6..=7).contains(&last) || (last < 0 && exponent.abs() < 4) {
        return number.to_string();
    }
    format!("{mantissa}e{exponent:+}")
}

/// Reads a shebang such as `lua flags=no-writes`. The other flags concern Redis's own replication
/// and memory.
fn forbids_writes(shebang: &str) -> Result<bool, Reply> {
    let error =
        |text, word: &str| Reply::error(format!("ERR {text}{}", printable(word.as_bytes())));
    let mut words = shebang.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(error(
            "Could not find scripting engine ",
            &format!("'{engine}'"),
        ));
    }
    let mut is_read_only = false;
    for word in words {
        let flags = word.strip_prefix("flags=");
        let flags = flags.ok_or_else(|| error("Unknown lua shebang option: ", word))?;
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => is_read_only = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(error("Unexpected flag in script shebang: ", flag)),
            }
        }
    }
    Ok(is_read_only)
}

fn check_length(source: &[u8]) -> Result<(), Reply> {
    if source.len() > SCRIPT_BYTES_MAX {
        let why = format!("the script is longer than {SCRIPT_BYTES_MAX} bytes");
        return Err(Reply::refusal(Reason::Limit, why));
    }
    Ok(())
}

/// This also bounds the compiler, which cannot be interrupted.
const SCRIPT_BYTES_MAX: usize = 64 << 10;
const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
