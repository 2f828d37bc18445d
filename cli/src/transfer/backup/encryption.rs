//! Encrypts chunks to public keys, in the `age` format.
#![expect(
    deprecated,
    reason = "distributions ship an `age` tool with X25519 keys only"
)]

use crate::failure::Failure;
use crate::files;
use crate::output::{self, SECRET_PREFIX};
use age::{Decryptor, Encryptor, pq, x25519};
use clap::Args;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Args, Debug)]
pub(crate) struct IdentityArgs {
    /// File with a private key of an encrypted backup, as `age-keygen` writes it
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

/// A private key that opens a backup's chunks.
#[derive(Clone)]
pub(super) struct Key(Arc<dyn age::Identity + Send + Sync>);

impl IdentityArgs {
    /// The key for one of the recipients. `None` if there are none, or no file is given.
    pub(super) fn key(&self, recipients: &[String]) -> Result<Option<Key>, Failure> {
        let Some(path) = self.identity.as_ref().filter(|_| !recipients.is_empty()) else {
            return Ok(None);
        };
        if path.to_string_lossy().contains(SECRET_PREFIX) {
            return Err(Failure::usage(
                "--identity takes a file, not the key itself",
            ));
        }
        let bytes = files::read(path)?;
        let path = path.display();
        if ENCRYPTED_STARTS
            .iter()
            .any(|start| bytes.trim_ascii_start().starts_with(start))
        {
            return Err(Failure::usage(format!("{path} is itself encrypted"))
                .advise("decrypt it on the way, with --identity <(age --decrypt FILE)"));
        }
        let text = String::from_utf8(bytes).unwrap_or_default();
        let mut keys = text.lines().filter_map(|line| Key::parse(line.trim()));
        match keys.find(|(_, public)| recipients.contains(public)) {
            Some((key, _)) => Ok(Some(key)),
            None => Err(locked(
                format!("{path} has no private key for this backup"),
                recipients,
            )),
        }
    }
}

/// The failure to open a backup that is encrypted to these recipients.
pub(super) fn locked(why: String, recipients: &[String]) -> Failure {
    // A post-quantum key has about 2,000 characters.
    let shown = recipients.iter().map(|key| output::brief(key.as_bytes()));
    Failure::usage(why).advise(format!(
        "pass --identity with a file that has the line {SECRET_PREFIX}... for {}",
        Vec::from_iter(shown).join(" or ")
    ))
}

/// The public keys in their standard form, sorted. An error never repeats one, as it may be secret.
pub(super) fn recipients(given: &[String]) -> Result<Vec<String>, Failure> {
    if given.len() > RECIPIENTS_MAX {
        let why = format!("a backup has at most {RECIPIENTS_MAX} recipients");
        return Err(Failure::usage(why));
    }
    let parse = |text: &String| match recipient(text.trim()) {
        Ok((_, standard)) => Ok(standard),
        Err(why) => Err(Failure::usage(why)
            .advise("pass the key that `age-keygen -y FILE` prints, which starts with age1")),
    };
    let mut parsed = given.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    parsed.sort();
    parsed.dedup();
    let is_post_quantum = |key: &&String| key.parse::<pq::Recipient>().is_ok();
    if ![0, parsed.len()].contains(&parsed.iter().filter(is_post_quantum).count()) {
        let why = "age cannot encrypt one file to both post-quantum and X25519 keys";
        return Err(Failure::usage(why).advise("pass only keys that start with age1pq1, or none"));
    }
    Ok(parsed)
}

/// A public key, and its standard form.
fn recipient(text: &str) -> Result<(Box<dyn age::Recipient>, String), &'static str> {
    fn both<R: age::Recipient + ToString + 'static>(key: R) -> (Box<dyn age::Recipient>, String) {
        let standard = key.to_string();
        (Box::new(key), standard)
    }
    let classic = text.parse::<x25519::Recipient>().map(both);
    let parsed = classic.or_else(|_| text.parse::<pq::Recipient>().map(both));
    parsed.map_err(|_| "a recipient is not an X25519 public key, nor a post-quantum one")
}

pub(super) fn encrypt(plain: &[u8], recipients: &[String]) -> Result<Vec<u8>, String> {
    let keys = recipients.iter().map(|text| recipient(text));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let encryptor = Encryptor::with_recipients(keys.iter().map(|(key, _)| &**key));
    let encryptor = encryptor.map_err(|error| error.to_string())?;
    let written = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
        writer.write_all(plain)?;
        writer.finish()
    });
    written.map_err(|error| error.to_string())
}

impl Key {
    /// A private key, and its public key.
    fn parse(line: &str) -> Option<(Self, String)> {
        if let Ok(identity) = line.parse::<x25519::Identity>() {
            let public = identity.to_public().to_string();
            return Some((Self(Arc::new(identity)), public));
        }
        let identity = line.parse::<pq::Identity>().ok()?;
        let public = identity.to_public().to_string();
        Some((Self(Arc::new(identity)), public))
    }

    pub(super) fn decrypt(&self, stored: &[u8]) -> Result<Vec<u8>, String> {
        let identities = std::iter::once(&*self.0 as &dyn age::Identity);
        let reader = Decryptor::new_buffered(stored).and_then(|file| file.decrypt(identities));
        let mut reader = reader.map_err(|error| format!("decryption failed: {error}"))?;
        let mut plain = Vec::with_capacity(stored.len());
        let read = reader.read_to_end(&mut plain);
        read.map_err(|error| format!("decryption failed: {error}"))?;
        Ok(plain)
    }
}

const RECIPIENTS_MAX: usize = 64;
const ENCRYPTED_STARTS: [&[u8]; 2] = [b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED"];
