//! The client's side of TLS: reading its certificates and key.

use crate::pem::{self, Pem};
use annulet_coordinator::{Error, ErrorKind, Result};
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::{Error as PemError, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt::{self, Display};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// The CA, certificate and key as they were read, and where to read them again.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Credentials {
    ca: Part,
    cert: Part,
    key: Part,
}

impl Credentials {
    /// # Errors
    /// `InvalidInput` if a file cannot be read.
    pub(crate) fn read(ca: &Pem, cert: &Pem, key: &Pem) -> Result<Self> {
        Ok(Self {
            ca: Part::read("ca", ca)?,
            cert: Part::read("cert", cert)?,
            key: Part::read("key", key)?,
        })
    }

    /// Reads the files again.
    ///
    /// # Errors
    /// As [`Credentials::read`].
    pub(crate) fn read_again(&self) -> Result<Self> {
        Ok(Self {
            ca: self.ca.read_again()?,
            cert: self.cert.read_again()?,
            key: self.key.read_again()?,
        })
    }

    /// Whether the certificate has a name `annulet://CLUSTER/scoped/NAME`.
    pub(crate) fn is_scoped(&self) -> bool {
        let chain = self.cert.certificates().unwrap_or_default();
        let leaf = chain.first().map(webpki::EndEntityCert::try_from);
        let is_scoped = |uri: &str| {
            let path = uri.strip_prefix("annulet://");
            path.and_then(|path| path.split('/').nth(1)) == Some("scoped")
        };
        matches!(leaf, Some(Ok(leaf)) if leaf.valid_uri_names().any(is_scoped))
    }

    /// TLS 1.3 with these credentials. It has its own session cache, because a resumed session
    /// keeps the certificate with which it began.
    ///
    /// # Errors
    /// `InvalidInput` if they cannot be used, or the key is not the certificate's.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        for authority in self.ca.certificates()? {
            roots.add(authority).map_err(|e| self.ca.unusable(&e))?;
        }
        let chain = self.cert.certificates()?;
        let key = self.key.private_key()?;
        let provider = Arc::new(annulet_net::tls_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| Error::new(ErrorKind::Internal, format!("cannot set up TLS 1.3: {e}")))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(|e| self.cert.unusable(&e))?;
        config.resumption = Resumption::in_memory_sessions(SERVERS_MAX * TICKETS_PER_SERVER);
        Ok(Arc::new(config))
    }
}

/// One of the three credentials.
#[derive(Clone, PartialEq)]
struct Part {
    /// The name of its setting.
    setting: &'static str,
    /// `None` for text.
    path: Option<Arc<Path>>,
    contents: Vec<u8>,
}

impl Part {
    fn read(setting: &'static str, given: &Pem) -> Result<Self> {
        let mut part = Self {
            setting,
            path: None,
            contents: Vec::new(),
        };
        match given {
            Pem::Text(text) if text.len() as u64 > PEM_BYTES_MAX => return Err(part.too_long()),
            Pem::Text(text) => part.contents = pem::with_line_breaks(text).into(),
            Pem::File(path) => {
                // The program may change its directory before the file is read again.
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                part.path = Some(path.as_path().into());
                part.contents = part.load(&path)?;
            }
        }
        Ok(part)
    }

    fn read_again(&self) -> Result<Self> {
        let mut part = self.clone();
        // A pipe can be read only once.
        if let Some(path) = self.path.as_deref().filter(|path| path.is_file()) {
            part.contents = self.load(path)?;
        }
        Ok(part)
    }

    fn load(&self, path: &Path) -> Result<Vec<u8>> {
        let mut contents = Vec::new();
        File::open(path)
            .and_then(|file| file.take(PEM_BYTES_MAX + 1).read_to_end(&mut contents))
            .map_err(|e| self.unusable(&format!("{e}: give the path of a file, or PEM text")))?;
        if contents.len() as u64 > PEM_BYTES_MAX {
            return Err(self.too_long());
        }
        Ok(contents)
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let all: std::result::Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&self.contents).collect();
        match all {
            Ok(all) if all.is_empty() => Err(self.unusable(&"it contains no certificate")),
            Ok(all) => Ok(all),
            Err(_) => Err(self.unusable(&MALFORMED)),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>> {
        PrivateKeyDer::from_pem_slice(&self.contents).map_err(|error| {
            let text = String::from_utf8_lossy(&self.contents);
            // The label of PKCS #8, and the header of OpenSSL's older format.
            let why = if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
                "the private key is encrypted, and the client takes no passphrase: decrypt it with \
                 `openssl pkey -in ENCRYPTED.key -out PLAIN.key`"
            } else if matches!(error, PemError::NoItemsFound) {
                "it contains no private key"
            } else {
                MALFORMED
            };
            self.unusable(&why)
        })
    }

    fn too_long(&self) -> Error {
        self.unusable(&format!("it is longer than {PEM_BYTES_MAX} bytes"))
    }

    fn unusable(&self, why: &dyn Display) -> Error {
        Error::new(
            ErrorKind::InvalidInput,
            format!("cannot use {self:?}: {why}"),
        )
    }
}

/// Names the part, and never shows its contents.
impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => f.write_str(pem::redacted(&path.to_string_lossy()))?,
            None => f.write_str("the PEM text")?,
        }
        write!(f, " as `{}`", self.setting)
    }
}

/// The number of nodes whose TLS sessions are cached, so that reconnecting skips the full
/// handshake.
const SERVERS_MAX: usize = 4_096;
/// rustls divides the size of its session cache by this.
const TICKETS_PER_SERVER: usize = 8;
/// Longest file or text of a credential.
const PEM_BYTES_MAX: u64 = 1 << 20;
/// In place of the parser's message, which quotes its input.
const MALFORMED: &str = "it is not valid PEM: check that it is complete";
