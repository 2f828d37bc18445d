//! TLS for `rediss://` URLs.

use super::RedisArgs;
use super::url::Url;
use crate::failure::Failure;
use crate::files;
use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls_platform_verifier::BuilderVerifierExt;
use std::path::Path;
use std::sync::Arc;

pub(super) fn client(url: &Url, args: &RedisArgs) -> Result<ClientConnection, Failure> {
    let invalid = |error: rustls::Error| {
        Failure::usage(format!("cannot set up TLS for Redis: {error}"))
            .advise("check --redis-ca, --redis-cert and --redis-key")
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(invalid)?;
    let builder = match &args.redis_ca {
        Some(path) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(path)?);
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
            let verifier = verifier
                .build()
                .map_err(|_| not_pem(path, "a CA certificate"))?;
            if args.redis_any_name {
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(AnyName(verifier)))
            } else {
                builder.with_webpki_verifier(verifier)
            }
        }
        None => builder.with_platform_verifier().map_err(invalid)?,
    };
    let config = match args.redis_cert.as_ref().zip(args.redis_key.as_ref()) {
        Some((cert, key)) => {
            let private = PrivateKeyDer::from_pem_slice(files::read_text(key)?.as_bytes());
            let private = private.map_err(|_| not_pem(key, "an unencrypted private key"))?;
            let config = builder.with_client_auth_cert(certificates(cert)?, private);
            config.map_err(invalid)?
        }
        None => builder.with_no_client_auth(),
    };
    let name = args
        .redis_server_name
        .as_deref()
        .unwrap_or(url.server_name());
    let name = ServerName::try_from(name.to_owned());
    let name = name.map_err(|_| Failure::usage("the server's name is not valid for TLS"))?;
    ClientConnection::new(Arc::new(config), name).map_err(invalid)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let text = files::read_text(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    chain.ok_or_else(|| not_pem(path, "a certificate"))
}

fn not_pem(path: &Path, expected: &str) -> Failure {
    Failure::usage(format!(
        "{}: expected {expected} in PEM format",
        path.display()
    ))
}

/// Checks everything but the name, which the inner verifier checks last.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self
            .0
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
