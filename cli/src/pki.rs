//! The cluster's CA and the certificates that it issues. A certificate carries its holder's role as
//! a URI name: `annulet://CLUSTER/peer|admin|client/NAME`, or `annulet://CLUSTER/scoped/NAME?SCOPE`
//! if it is limited to some buckets.

use crate::clock;
use crate::failure::Failure;
use annulet_protocol::ids::ClusterId;
use annulet_server::access::Scope;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// What the holder of a certificate may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A node, which talks to clients and to other nodes.
    Peer,
    /// Changes membership and buckets, and has a client's permissions.
    Admin,
    /// Reads and writes data.
    Client,
}

/// The parameters of a new certificate.
pub(crate) struct Request<'a> {
    pub(crate) role: Role,
    pub(crate) name: &'a str,
    /// The host names and IP addresses of a node.
    pub(crate) hosts: &'a [String],
    pub(crate) days: u32,
}

/// A certificate and its private key, both as PEM.
pub(crate) struct Issued {
    pub(crate) certificate: String,
    pub(crate) key: String,
    /// The certificate's expiry since the Unix epoch.
    pub(crate) valid_until: Duration,
}

/// A cluster's CA, with its private key.
pub(crate) struct Authority {
    cluster: ClusterId,
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate, in DER.
    certificate: Vec<u8>,
    /// The CA's expiry since the Unix epoch. No certificate that it issues expires later.
    valid_until: Duration,
}

impl Authority {
    /// Creates a self-signed CA.
    pub(crate) fn create(cluster: ClusterId, days: u32) -> Result<(Self, Issued), Failure> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_failed)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&format!("Annulet CA {cluster}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names = vec![uri(&format!("annulet://{cluster}/ca"))?];
        let valid_until = set_validity(&mut params, days, None);
        let certificate = params.self_signed(&key).map_err(creation_failed)?;
        let issued = Issued {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            valid_until,
        };
        let authority = Self {
            cluster,
            issuer: Issuer::new(params, key),
            certificate: certificate.der().to_vec(),
            valid_until,
        };
        Ok((authority, issued))
    }

    /// Loads a CA from its certificate and key, both as PEM. There may be other CAs' certificates.
    pub(crate) fn load(certificate: &str, key: &str) -> Result<Self, Failure> {
        let not_ours = |why: &str| {
            Failure::usage(format!("not a valid Annulet CA: {why}"))
                .advise("set --dir to the directory that `annulet cert ca` wrote")
        };
        let all: Vec<_> = Pem::iter_from_buffer(certificate.as_bytes())
            .map_while(Result::ok)
            .collect();
        let first = all
            .first()
            .ok_or_else(|| not_ours("its certificate is not PEM"))?;
        let no_cluster = || not_ours("its certificate has no cluster id");
        read_authority(first).ok_or_else(no_cluster)?;
        let key = KeyPair::from_pem(key).map_err(|_| not_ours("its key cannot be read"))?;
        let has_key = |pem: &Pem| {
            let parsed = pem.parse_x509();
            parsed.is_ok_and(|ca| *ca.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let pem = all.into_iter().find(has_key).ok_or_else(|| {
            Failure::usage("ca.key is not the key of ca.pem, so its certificates would be invalid")
                .advise("after a rotation, copy the new CA's ca.key and ca.pem over these files")
        })?;
        let (cluster, valid_until) = read_authority(&pem).ok_or_else(no_cluster)?;
        let issuer = Issuer::from_ca_cert_der(&pem.contents.as_slice().into(), key)
            .map_err(|_| not_ours("its certificate cannot be used for signing"))?;
        Ok(Self {
            cluster,
            issuer,
            certificate: pem.contents,
            valid_until,
        })
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Issues a certificate with a new key.
    pub(crate) fn issue(&self, request: &Request<'_>) -> Result<Issued, Failure> {
        self.issue_within(request, None)
    }

    /// Like [`Self::issue`], but limited to the buckets of `scope`, if there is one.
    pub(crate) fn issue_within(
        &self,
        request: &Request<'_>,
        scope: Option<&Scope>,
    ) -> Result<Issued, Failure> {
        let Request {
            role,
            name,
            hosts,
            days,
        } = *request;
        check_name(name)?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_failed)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(name);
        let path = match scope {
            Some(scope) => format!("scoped/{name}?{}", scope.to_query()),
            None => format!("{role}/{name}"),
        };
        params.subject_alt_names = vec![uri(&format!("annulet://{}/{path}", self.cluster))?];
        for host in hosts {
            params.subject_alt_names.push(host_name(host)?);
        }
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match role {
            // A node is also a TLS client of other nodes.
            Role::Peer => vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ],
            Role::Admin | Role::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let valid_until = set_validity(&mut params, days, Some(self.valid_until));
        if valid_until <= clock::since_epoch() {
            let why = format!("the CA expired on {}", date(valid_until));
            return Err(Failure::usage(why).advise("create a new one with `annulet cert ca`"));
        }
        let certificate = params.signed_by(&key, &self.issuer);
        let certificate = certificate.map_err(creation_failed)?;
        if !self.has_signed(certificate.der()) {
            return Err(Failure::failed(
                "the new certificate does not verify against the CA",
            ));
        }
        Ok(Issued {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            valid_until,
        })
    }

    /// The CA's expiry since the Unix epoch.
    pub(crate) fn valid_until(&self) -> Duration {
        self.valid_until
    }

    fn has_signed(&self, certificate: &[u8]) -> bool {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok();
        let both = parse(certificate).zip(parse(&self.certificate));
        both.is_some_and(|((_, leaf), (_, ca))| {
            leaf.verify_signature(Some(ca.public_key())).is_ok()
        })
    }
}

/// The UTC date of a time since the Unix epoch.
pub(crate) fn date(time: Duration) -> impl fmt::Display {
    (date_time_ymd(1970, 1, 1) + time).date()
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer => "peer",
            Self::Admin => "admin",
            Self::Client => "client",
        })
    }
}

/// Whether this PEM text starts with a certificate that is limited to some buckets.
pub(crate) fn is_scoped(certificate: &str) -> bool {
    let scoped = || {
        let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let is_scoped = |name: &GeneralName<'_>| match name {
            GeneralName::URI(uri) => uri.split('/').nth(3) == Some("scoped"),
            _ => false,
        };
        Some(names.value.general_names.iter().any(is_scoped))
    };
    scoped().unwrap_or(false)
}

/// The serial number, in hexadecimal, and the expiry of the first certificate in a PEM file.
pub(crate) fn serial_and_expiry(file: &[u8]) -> Option<(String, Duration)> {
    let mut all = Pem::iter_from_buffer(file).map_while(Result::ok);
    all.find_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let end = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        let serial = format!("{:040X}", certificate.serial);
        Some((serial, Duration::from_secs(end)))
    })
}

/// The cluster id and the expiry in a CA's certificate.
fn read_authority(pem: &Pem) -> Option<(ClusterId, Duration)> {
    let certificate = pem.parse_x509().ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let cluster = names
        .value
        .general_names
        .iter()
        .find_map(|name| match name {
            GeneralName::URI(uri) => {
                let path = uri.strip_prefix("annulet://")?;
                path.strip_suffix("/ca")?.parse().ok()
            }
            _ => None,
        })?;
    let end = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
    Some((cluster, Duration::from_secs(end)))
}

/// Sets the validity period, and returns its end.
fn set_validity(
    params: &mut CertificateParams,
    days: u32,
    not_beyond: Option<Duration>,
) -> Duration {
    let now = clock::since_epoch();
    // Backdated to allow for clock skew.
    let start = now.saturating_sub(CLOCK_ALLOWANCE);
    let end = now + DAY * days;
    let end = not_beyond.map_or(end, |limit| end.min(limit));
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(start.as_secs());
    params.not_after = epoch + Duration::from_secs(end.as_secs());
    end
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::OrganizationName, "Annulet");
    names.push(DnType::CommonName, name);
    names
}

fn uri(text: &str) -> Result<SanType, Failure> {
    text.try_into().map(SanType::URI).map_err(creation_failed)
}

fn host_name(host: &str) -> Result<SanType, Failure> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '*');
    if host.is_empty() || host.len() > 253 || !host.chars().all(plain) {
        return Err(Failure::usage(format!(
            "`{host}` is not a host name or IP address; omit the port"
        )));
    }
    host.try_into()
        .map(SanType::DnsName)
        .map_err(creation_failed)
}

/// The name is used in a URI and in file names.
fn check_name(name: &str) -> Result<(), Failure> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if name.len() > NAME_BYTES_MAX || !starts_well || !name.chars().all(plain) {
        return Err(Failure::usage(format!(
            "`{name}` is not a valid certificate name: use 1 to {NAME_BYTES_MAX} letters, digits, \
             dots, dashes and underscores, beginning with a letter or digit"
        )));
    }
    Ok(())
}

fn creation_failed(error: rcgen::Error) -> Failure {
    Failure::failed(format!("cannot create the certificate: {error}"))
}

const DAY: Duration = Duration::from_hours(24);
const CLOCK_ALLOWANCE: Duration = Duration::from_hours(1);
/// The X.509 limit for a common name.
const NAME_BYTES_MAX: usize = 64;
