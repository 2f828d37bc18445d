//! The gateway's certificate and the tokens that it accepts, reloaded when their files change.

use crate::StartError;
use crate::{clock, text};
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use subtle::{Choice, ConstantTimeEq};
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) tls: Option<Arc<ServerConfig>>,
    /// Empty only if the gateway was started with `--no-auth`, or by `annulet dev`.
    pub(crate) tokens: Tokens,
}

/// Tokens padded with zeros, so that the time of a comparison does not reveal their length.
#[derive(Default)]
pub(crate) struct Tokens(Vec<[u8; TOKEN_BYTES_MAX]>);

impl Tokens {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let tokens: Option<Vec<_>> = lines.filter(|line| !line.is_empty()).map(padded).collect();
        match tokens {
            Some(tokens) if (1..=TOKENS_MAX).contains(&tokens.len()) => Ok(Self(tokens)),
            _ => Err(format!(
                "expected 1 to {TOKENS_MAX} tokens, one per line, each of {TOKEN_BYTES_MIN} to \
                 {TOKEN_BYTES_MAX} ASCII characters without spaces; `openssl rand -hex 32` prints \
                 one"
            )),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares with every token in constant time.
    pub(crate) fn contains(&self, token: &[u8]) -> bool {
        padded(token).is_some_and(|token| {
            let matches = self.0.iter().map(|known| known.ct_eq(&token));
            matches.fold(Choice::from(0), |any, one| any | one).into()
        })
    }
}

fn padded(token: &[u8]) -> Option<[u8; TOKEN_BYTES_MAX]> {
    let mut padded = [0; TOKEN_BYTES_MAX];
    padded.get_mut(..token.len())?.copy_from_slice(token);
    (token.len() >= TOKEN_BYTES_MIN && token.iter().all(u8::is_ascii_graphic)).then_some(padded)
}

/// Where the credentials come from.
pub struct Sources {
    /// The certificate chain and its key.
    pub tls: Option<(PathBuf, PathBuf)>,
    pub token_file: Option<PathBuf>,
    /// Used if there is no file.
    pub token: Option<OsString>,
}

impl Sources {
    /// Loads the credentials, and keeps them current. Unusable files leave the last ones in use.
    pub(crate) fn watch(self) -> Result<watch::Receiver<Credentials>, StartError> {
        let mut loaded = Pem::default();
        let (sender, receiver) = watch::channel(Credentials {
            tls: self.changed_tls(&mut loaded).map_err(StartError::usage)?,
            tokens: self.tokens().map_err(StartError::usage)?,
        });
        // A thread of its own, because reading a file can block.
        let reload = move || {
            let mut reported = Vec::new();
            while !sender.is_closed() {
                clock::pause(RELOAD_INTERVAL);
                let errors = self.reload(&mut loaded, &sender);
                for why in errors.iter().filter(|why| !reported.contains(*why)) {
                    text::warn(&format!("the previous credentials stay in use: {why}"));
                }
                reported = errors;
            }
        };
        let thread = std::thread::Builder::new().name("credentials".to_owned());
        let started = thread.spawn(reload);
        started.map_err(|error| StartError::failed(format!("cannot start a thread: {error}")))?;
        Ok(receiver)
    }

    /// Returns the errors. A bad certificate does not delay the revocation of a token.
    fn reload(&self, loaded: &mut Pem, into: &watch::Sender<Credentials>) -> Vec<String> {
        let mut errors = Vec::new();
        match self.tokens() {
            Ok(tokens) => into.send_modify(|credentials| credentials.tokens = tokens),
            Err(why) => errors.push(why),
        }
        match self.changed_tls(loaded) {
            Ok(Some(tls)) => into.send_modify(|credentials| credentials.tls = Some(tls)),
            Ok(None) => {}
            Err(why) => errors.push(why),
        }
        errors
    }

    fn tokens(&self) -> Result<Tokens, String> {
        match (&self.token_file, &self.token) {
            (Some(path), _) => Tokens::parse(&read(path)?).map_err(|why| named(path, why)),
            (None, Some(token)) => Tokens::parse(token.as_encoded_bytes())
                .map_err(|why| format!("ANNULET_GATEWAY_TOKEN: {why}")),
            (None, None) => Ok(Tokens::default()),
        }
    }

    /// A new configuration, if TLS is used and its files differ from those `loaded` last.
    fn changed_tls(&self, loaded: &mut Pem) -> Result<Option<Arc<ServerConfig>>, String> {
        let Some((cert_path, key_path)) = &self.tls else {
            return Ok(None);
        };
        let cert = read(cert_path)?;
        let key = read(key_path)?;
        if loaded
            .as_ref()
            .is_some_and(|last| last.0 == cert && last.1 == key)
        {
            return Ok(None);
        }
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&cert).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain =
            chain.ok_or_else(|| named(cert_path, "expected a certificate in PEM format"))?;
        let private = PrivateKeyDer::from_pem_slice(&key).map_err(|_| {
            named(
                key_path,
                "expected an unencrypted private key in PEM format",
            )
        })?;
        let provider = Arc::new(annulet_net::tls_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder
                    .with_no_client_auth()
                    .with_single_cert(chain, private)
            })
            .map_err(|error| {
                let why = format!("cannot use it with {}: {error}", key_path.display());
                named(cert_path, why)
            })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        *loaded = Some((cert, key));
        Ok(Some(Arc::new(config)))
    }
}

/// The contents of the certificate file and the key file.
type Pem = Option<(Vec<u8>, Vec<u8>)>;

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| named(path, error))?;
    match file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes) {
        Ok(read) if read as u64 > FILE_BYTES_MAX => Err(named(path, "the file is over 1 MiB")),
        Ok(_) => Ok(bytes),
        Err(error) => Err(named(path, error)),
    }
}

fn named(path: &Path, why: impl std::fmt::Display) -> String {
    format!("{}: {why}", path.display())
}

const TOKEN_BYTES_MIN: usize = 16;
const TOKEN_BYTES_MAX: usize = 256;
const TOKENS_MAX: usize = 16;
const FILE_BYTES_MAX: u64 = 1 << 20;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
