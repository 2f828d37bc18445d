//! Revoking a certificate.

use crate::client::Client;
use crate::net::host::Host;
use annulet_coordinator::Result;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::revocation::{Revoke, RevokedCertificate};

impl Client {
    /// Revokes a certificate on every node, and closes its open connections. This cannot be undone.
    /// Revoking it again changes nothing. [`View::revoked`](super::View::revoked) is the list.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// # let (issuer, serial) = (b"", b"");
    /// use annulet::admin::{CertificateId, RevokedCertificate};
    ///
    /// // The issuer's name and the serial number, as in the certificate's DER encoding.
    /// let id = CertificateId::new(issuer, serial);
    /// client.revoke(RevokedCertificate::new(id, "shop", u64::MAX)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if 1,024
    /// unexpired certificates are revoked already.
    pub async fn revoke(&self, certificate: RevokedCertificate) -> Result<()> {
        let shared = self.shared();
        shared.ready().await?;
        // The command drops the entries that have expired by then, so a doubtful clock drops none.
        let now_ms = shared
            .core()
            .clock
            .time
            .confirmed_ms(shared.clock.now())
            .unwrap_or(0);
        let revoke = MemberCommand::Revoke(Revoke {
            certificate,
            now_ms,
        });
        self.change_member(revoke).await.map(drop)
    }
}
