//! Encrypts chunks to public keys, in the `age` format.
#![expect(
    deprecated,
    reason = "distributions ship an `age` tool without post-quantum keys"
)]

use crate::failure::Failure;
use crate::files;
use age::x25519::{Identity, Recipient};
use age::{Decryptor, Encryptor};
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
pub(super) struct Key(Arc<Identity>);

impl IdentityArgs {
    /// The key for one of the recipients. `None` if there are none, or no file is given.
    pub(super) fn key(&self, recipients: &[String]) -> Result<Option<Key>, Failure> {
        let Some(path) = self.identity.as_ref().filter(|_| !recipients.is_empty()) else {
            return Ok(None);
        };
        if path.to_string_lossy().starts_with(SECRET_PREFIX) {
            return Err(Failure::usage(
                "--identity takes a file, not the key itself",
            ));
        }
        let text = files::read_text(path)?;
        let lines = text.trim_start_matches('\u{feff}').lines();
        let mut identities = lines.filter_map(|line| line.trim().parse::<Identity>().ok());
        let fits = |identity: &Identity| recipients.contains(&identity.to_public().to_string());
        match identities.find(fits) {
            Some(identity) => Ok(Some(Key(Arc::new(identity)))),
            None => Err(locked(
                format!("{} has no private key for this backup", path.display()),
                recipients,
            )),
        }
    }
}

/// The failure to open a backup that is encrypted to these recipients.
pub(super) fn locked(why: String, recipients: &[String]) -> Failure {
    Failure::usage(why).advise(format!(
        "pass --identity with a file that has the line {SECRET_PREFIX}... for {}",
        recipients.join(" or ")
    ))
}

/// The public keys in their standard form, sorted. An error never repeats one, as it may be secret.
pub(super) fn recipients(given: &[String]) -> Result<Vec<String>, Failure> {
    if given.len() > RECIPIENTS_MAX {
        let why = format!("a backup has at most {RECIPIENTS_MAX} recipients");
        return Err(Failure::usage(why));
    }
    let parse = |text: &String| match text.trim().parse::<Recipient>() {
        Ok(recipient) => Ok(recipient.to_string()),
        Err(_) => Err(Failure::usage("a recipient is not an X25519 public key")
            .advise("pass the key that `age-keygen -y FILE` prints, which starts with age1")),
    };
    let mut parsed = given.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    parsed.sort();
    parsed.dedup();
    Ok(parsed)
}

pub(super) fn encrypt(plain: &[u8], recipients: &[String]) -> Result<Vec<u8>, String> {
    let keys = recipients.iter().map(|text| text.parse::<Recipient>());
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let encryptor = Encryptor::with_recipients(keys.iter().map(|key| key as &dyn age::Recipient));
    let encryptor = encryptor.map_err(|error| error.to_string())?;
    let written = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
        writer.write_all(plain)?;
        writer.finish()
    });
    written.map_err(|error| error.to_string())
}

impl Key {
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
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-1";
