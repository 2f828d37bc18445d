//! Inline commands: one line of words, quoted as in `redis-cli`.

use super::ProtocolError;
use bytes::Bytes;

pub(super) fn split(line: &[u8], words_max: usize) -> Result<Vec<Bytes>, ProtocolError> {
    let mut rest = line.trim_ascii_start();
    let mut words = Vec::new();
    while !rest.is_empty() {
        if words.len() == words_max {
            return Err(ProtocolError::LongLine);
        }
        words.push(word(&mut rest).ok_or(ProtocolError::Quotes)?.into());
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

fn word(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    while let Some(&byte) = rest.split_off_first() {
        match byte {
            b'"' | b'\'' => return quoted(word, byte, rest),
            _ if byte.is_ascii_whitespace() => break,
            _ => word.push(byte),
        }
    }
    Some(word)
}

/// Reads up to the closing quote, which must end the word.
fn quoted(mut word: Vec<u8>, quote: u8, rest: &mut &[u8]) -> Option<Vec<u8>> {
    loop {
        match *rest.split_off_first()? {
            byte if byte == quote => {
                return rest
                    .first()
                    .is_none_or(u8::is_ascii_whitespace)
                    .then_some(word);
            }
            b'\\' if quote == b'"' || rest.first() == Some(&quote) => word.push(escape(rest)?),
            byte => word.push(byte),
        }
    }
}

fn escape(rest: &mut &[u8]) -> Option<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let [b'x', high, low, after @ ..] = *rest
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        *rest = after;
        return Some((high * 16 + low) as u8);
    }
    Some(match *rest.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 0x07,
        b'b' => 0x08,
        other => other,
    })
}
