//! Revoked certificates, as the metadata log and the view list them.

use crate::limits::{NAME_BYTES_MAX, REVOKED_MAX, SERIAL_BYTES_MAX};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Identifies a certificate by its issuer and serial number, which the issuer's signature covers.
/// A fingerprint would not do: anyone can turn an ECDSA signature into another valid one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CertificateId {
    /// A hash of the issuer's distinguished name.
    pub issuer: u64,
    /// The serial number, big-endian.
    pub serial: Bytes,
}

impl CertificateId {
    /// The id of a certificate with this issuer name and serial number, as DER has them.
    pub fn new(issuer: &[u8], serial: &[u8]) -> Self {
        Self {
            issuer: xxh3_64(issuer),
            serial: Bytes::copy_from_slice(serial),
        }
    }
}

/// A certificate that nodes refuse although it has not expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RevokedCertificate {
    /// The certificate.
    pub id: CertificateId,
    /// The name of its holder, for display.
    pub name: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

impl RevokedCertificate {
    /// An entry for the list. A name over the limit is shortened.
    pub fn new(id: CertificateId, name: &str, expires_at_ms: u64) -> Self {
        Self {
            id,
            name: name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned(),
            expires_at_ms,
        }
    }
}

/// Adds a certificate to the list: both the command and the change in an epoch record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    /// The certificate.
    pub certificate: RevokedCertificate,
    /// The operator's time, in milliseconds since the Unix epoch. A full list drops the
    /// certificates that have expired by then.
    pub now_ms: u64,
}

impl Revoke {
    /// Inserts the certificate into a sorted list, unless it is there already.
    pub(crate) fn apply(&self, list: &mut Vec<RevokedCertificate>) {
        if list.len() >= REVOKED_MAX {
            list.retain(|revoked| revoked.expires_at_ms >= self.now_ms);
        }
        if let Err(at) = list.binary_search_by(|revoked| revoked.id.cmp(&self.certificate.id)) {
            list.insert(at, self.certificate.clone());
        }
    }
}

pub(crate) fn validate(list: &[RevokedCertificate]) -> Result<(), String> {
    if list.len() > REVOKED_MAX {
        return Err(format!(
            "at most {REVOKED_MAX} unexpired certificates can be revoked: rotate the CA instead"
        ));
    }
    if !list.is_sorted_by(|a, b| a.id < b.id) {
        return Err("revoked certificates are not sorted".into());
    }
    let is_too_long = |revoked: &RevokedCertificate| {
        revoked.id.serial.len() > SERIAL_BYTES_MAX || revoked.name.len() > NAME_BYTES_MAX
    };
    if list.iter().any(is_too_long) {
        return Err(format!(
            "a revoked certificate's serial number can have {SERIAL_BYTES_MAX} bytes, and its name \
             {NAME_BYTES_MAX}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revoke(serial: usize, expires_at_ms: u64, now_ms: u64) -> Revoke {
        let id = CertificateId::new(b"ca", &serial.to_be_bytes());
        Revoke {
            certificate: RevokedCertificate::new(id, "web", expires_at_ms),
            now_ms,
        }
    }

    #[test]
    fn revoking_twice_lists_a_certificate_once() {
        let mut list = Vec::new();
        for serial in [3, 1, 3, 2] {
            revoke(serial, 9, 0).apply(&mut list);
        }
        assert_eq!(list, [1, 2, 3].map(|n| revoke(n, 9, 0).certificate));
    }

    #[test]
    fn only_a_full_list_drops_expired_certificates() {
        let mut list = Vec::new();
        for serial in 0..REVOKED_MAX {
            revoke(serial, 100 + serial as u64, u64::MAX).apply(&mut list);
        }
        assert_eq!((list.len(), validate(&list)), (REVOKED_MAX, Ok(())));
        let mut too_early = list.clone();
        revoke(REVOKED_MAX, 5_000, 100).apply(&mut too_early);
        assert!(validate(&too_early).is_err_and(|why| why.contains("rotate the CA")));
        revoke(REVOKED_MAX, 5_000, 102).apply(&mut list);
        assert_eq!((list.len(), validate(&list)), (REVOKED_MAX - 1, Ok(())));
    }

    #[test]
    fn a_long_name_is_shortened_and_a_long_serial_number_is_refused() {
        let entry = |serial: &[u8]| {
            let name = "é".repeat(NAME_BYTES_MAX);
            RevokedCertificate::new(CertificateId::new(b"ca", serial), &name, 0)
        };
        assert_eq!(validate(&[entry(&[1; SERIAL_BYTES_MAX])]), Ok(()));
        assert!(validate(&[entry(&[1; SERIAL_BYTES_MAX + 1])]).is_err());
    }
}
