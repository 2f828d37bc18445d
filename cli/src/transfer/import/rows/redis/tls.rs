//! TLS for `rediss://` URLs.

use super::RedisArgs;
use super::url::Url;
use crate::failure::Failure;
use crate::files;
use rustls::CertificateError::{BadSignature, NotValidForName, NotValidForNameContext};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls_platform_verifier::BuilderVerifierExt;
use std::path::Path;
use std::sync::Arc;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate, X509Version};

pub(super) fn client(url: &Url, args: &RedisArgs) -> Result<ClientConnection, Failure> {
    let invalid = |error: rustls::Error| {
        Failure::usage(format!("cannot set up TLS for Redis: {error}"))
            .advise("check --redis-ca, --redis-cert and --redis-key")
    };
    let provider = Arc::new(annulet_net::tls_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(invalid)?;
    let builder = match &args.redis_ca {
        Some(path) => {
            let mut roots = RootCertStore::empty();
            let trusted = certificates(path)?;
            roots.add_parsable_certificates(trusted.iter().cloned());
            let algorithms = provider.signature_verification_algorithms;
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
            let verifier = verifier
                .build()
                .map_err(|_| not_pem(path, "a CA certificate"))?;
            if args.redis_any_name {
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(AnyName {
                        verifier,
                        trusted,
                        algorithms,
                    }))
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

/// Checks everything but the name, which the inner verifier checks last. Like OpenSSL, it also
/// accepts a trusted certificate itself, and one of X.509 version 1.
#[derive(Debug)]
struct AnyName {
    verifier: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyName {
    /// Whether a certificate is valid now, and either trusted or of version 1 and issued by a
    /// trusted CA.
    fn accepts(&self, der: &CertificateDer<'_>, now: UnixTime) -> bool {
        let now = ASN1Time::from_timestamp(now.as_secs() as i64);
        let is_current =
            |one: &X509Certificate<'_>| now.is_ok_and(|now| one.validity().is_valid_at(now));
        let Some(certificate) = parse(der).filter(is_current) else {
            return false;
        };
        let is_issuer = |ca: X509Certificate<'_>| {
            ca.is_ca() && certificate.verify_signature(Some(ca.public_key())).is_ok()
        };
        self.trusted.iter().any(|one| one[..] == der[..])
            || is_version_1(&certificate) && self.trusted.iter().filter_map(parse).any(is_issuer)
    }

    /// Checks a handshake signature of a version 1 certificate, which the inner verifier cannot
    /// parse. `None` for other versions.
    fn verify_version_1(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let certificate = parse(der).filter(is_version_1)?;
        let key = &certificate.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter();
        let matching = schemes.filter(|(scheme, _)| *scheme == signed.scheme);
        let is_valid = matching.flat_map(|(_, algorithms)| *algorithms).any(|one| {
            one.verify_signature(key, message, signed.signature())
                .is_ok()
        });
        let valid = is_valid.then(HandshakeSignatureValid::assertion);
        Some(valid.ok_or(Error::InvalidCertificate(BadSignature)))
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der)
        .ok()
        .map(|(_, parsed)| parsed)
}

fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1
}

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
            .verifier
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                Ok(ServerCertVerified::assertion())
            }
            Err(_) if self.accepts(certificate, now) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_version_1(message, certificate, signed)
            .unwrap_or_else(|| {
                self.verifier
                    .verify_tls12_signature(message, certificate, signed)
            })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_version_1(message, certificate, signed)
            .unwrap_or_else(|| {
                self.verifier
                    .verify_tls13_signature(message, certificate, signed)
            })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
