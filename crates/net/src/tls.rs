//! The cryptography behind every TLS connection.

use rustls::crypto::CryptoProvider;

/// The provider of all of Annulet's programs and clients.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but needs only a C compiler on every platform"
)]
pub fn tls_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
