//! Compiles scripts. Clients can send only source text, so all bytecode comes from here.

use annulet_redis::{Reason, Reply};
use mlua::chunk::Compiler;

pub(super) fn script(source: &[u8]) -> Result<Vec<u8>, Reply> {
    bytecode(&in_luau(source)).map_err(|error| {
        let message = match error {
            mlua::Error::SyntaxError { message, .. } => message,
            other => other.to_string(),
        };
        if message.contains("xceeded") {
            return Reply::refusal(Reason::Limit, format!("user_script:{message}"));
        }
        Reply::error(format!(
            "ERR Error compiling script (new function): user_script:{message}"
        ))
    })
}

/// Optimised code would bypass the prelude's versions of the built-in functions.
pub(super) fn bytecode(source: &[u8]) -> mlua::Result<Vec<u8>> {
    Compiler::new().set_optimization_level(0).compile(source)
}

/// Rewrites the tokens that Luau would read differently from Lua 5.1.
///
/// `a .. b` becomes `a .. __join__ .. b`. Luau would convert a number with up to 17 digits, whereas
/// the prelude's `__join__` gives it Lua 5.1's 14.
fn in_luau(mut source: &[u8]) -> Vec<u8> {
    let mut rewritten = Vec::with_capacity(source.len());
    while let Some(token) = source
        .split_off(..token_length(source))
        .filter(|t| !t.is_empty())
    {
        match token {
            b".." => rewritten.extend(b" ..__join__.. "),
            [b'"' | b'\'', ..] => rewritten.extend(without_new_escapes(token)),
            [b'[', ..] => rewritten.extend(with_line_feeds(token)),
            _ => rewritten.extend(token),
        }
    }
    rewritten
}

/// In Lua 5.1, `\x`, `\u` and `\z` are just those letters.
fn without_new_escapes(mut string: &[u8]) -> Vec<u8> {
    let mut rewritten = Vec::with_capacity(string.len());
    loop {
        let (kept, rest) = match string {
            [] => return rewritten,
            [b'\\', b'x' | b'u' | b'z', rest @ ..] => (&string[1..2], rest),
            [b'\\', _, ..] => string.split_at(2),
            _ => string.split_at(1),
        };
        rewritten.extend(kept);
        string = rest;
    }
}

/// In Lua 5.1, every kind of line break in a long string is a line feed.
fn with_line_feeds(mut string: &[u8]) -> Vec<u8> {
    let mut rewritten = Vec::with_capacity(string.len());
    loop {
        let (byte, rest) = match string {
            [] => return rewritten,
            [b'\r', b'\n', rest @ ..] | [b'\n', b'\r', rest @ ..] | [b'\r', rest @ ..] => {
                (b'\n', rest)
            }
            [byte, rest @ ..] => (*byte, rest),
        };
        rewritten.push(byte);
        string = rest;
    }
}

/// The length of the comment, string or run of dots at the start, and otherwise of one byte.
fn token_length(source: &[u8]) -> usize {
    let run = |is_part: &dyn Fn(u8) -> bool| source.iter().take_while(|b| is_part(**b)).count();
    match source {
        [b'-', b'-', rest @ ..] => match long_bracket_length(rest) {
            Some(length) => 2 + length,
            None => run(&|byte| byte != b'\n' && byte != b'\r'),
        },
        [quote @ (b'"' | b'\'' | b'`'), ..] => {
            let mut length = 1;
            while let Some(byte) = source.get(length).filter(|byte| *byte != quote) {
                length += if *byte == b'\\' { 2 } else { 1 };
            }
            source.len().min(length + 1)
        }
        [b'.', ..] => run(&|byte| byte == b'.'),
        _ => long_bracket_length(source).unwrap_or(1),
    }
}

/// The length of a string such as `[==[text]==]` at the start.
fn long_bracket_length(source: &[u8]) -> Option<usize> {
    let level = source
        .strip_prefix(b"[")?
        .iter()
        .take_while(|byte| **byte == b'=')
        .count();
    let text = source[1 + level..].strip_prefix(b"[")?;
    let closing = [b"]", &source[1..=level], b"]"].concat();
    let end = text
        .windows(closing.len())
        .position(|window| window == closing);
    Some(end.map_or(source.len(), |end| end + 2 * closing.len()))
}
