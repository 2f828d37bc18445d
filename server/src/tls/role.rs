//! Identifies a certificate's holder and role. Either it has a URI name
//! `annulet://CLUSTER/ROLE/NAME` from one of the [`RoleIssuers`], or an [`Identity`] setting
//! matches its names.
//!
//! A certificate that is limited to some buckets has the role `scoped` and its [`Scope`] as the
//! URI's query.

use crate::access::{Identity, Names, Scope};
use annulet_protocol::ids::ClusterId;
use annulet_protocol::revocation::{CertificateId, RevokedCertificate};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate};

const SCHEME: &str = "annulet://";

/// The permissions of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A node of the cluster.
    Peer,
    /// May change members and buckets, and read and write data.
    Admin,
    /// May read and write data.
    Client,
    /// A client that is limited to some buckets.
    Scoped,
}

impl Role {
    pub(crate) fn parse(word: &str) -> Result<Self, String> {
        match word {
            "peer" => Ok(Self::Peer),
            "admin" => Ok(Self::Admin),
            "client" => Ok(Self::Client),
            "scoped" => Ok(Self::Scoped),
            other => Err(format!(
                "unknown role `{other}`: the roles are peer, admin, client and scoped"
            )),
        }
    }
}

/// The trusted CAs whose `annulet://` names carry a role. Another issuer may sign any name for
/// anyone who asks, so its certificates get roles only from [`Identity`] settings.
#[derive(Debug)]
pub(crate) enum RoleIssuers {
    /// Every trusted CA.
    All,
    /// The cluster's own CAs.
    Only(Vec<CertificateDer<'static>>),
}

impl RoleIssuers {
    /// The cluster's own CAs have the name `annulet://CLUSTER/ca`. A node with neither such a CA
    /// nor `identities` has no other source of roles, so all its CAs are the cluster's own.
    pub(crate) fn among(
        trusted: Vec<CertificateDer<'static>>,
        cluster: ClusterId,
        identities: &[Identity],
    ) -> Self {
        let uri = format!("{SCHEME}{cluster}/ca");
        let is_own = |der: &CertificateDer<'_>| {
            decode(der).is_ok_and(|ca| names(&ca).is_ok_and(|all| all.uris.contains(&&*uri)))
        };
        let own: Vec<_> = trusted.into_iter().filter(is_own).collect();
        if own.is_empty() && identities.is_empty() {
            Self::All
        } else {
            Self::Only(own)
        }
    }

    fn have_signed(&self, leaf: &X509Certificate<'_>) -> bool {
        let Self::Only(own) = self else {
            return true;
        };
        let mut own = own.iter().filter_map(|der| decode(der).ok());
        own.any(|ca| leaf.verify_signature(Some(ca.public_key())).is_ok())
    }
}

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// It presented no certificate.
    Unknown,
    /// It presented a valid certificate.
    Known {
        role: Role,
        /// Its buckets. Set if and only if the role is `scoped`.
        scope: Option<Scope>,
        name: String,
        id: CertificateId,
        /// When its certificate expires, in milliseconds since the Unix epoch. A connection can
        /// outlive that.
        until_ms: u64,
    },
    /// It presented one of a trusted CA that has no role here, or is revoked.
    Unusable(String),
}

impl Caller {
    /// Identifies the holder of a verified chain, for a node of `cluster`.
    pub(crate) fn of(
        chain: Option<&[CertificateDer<'_>]>,
        cluster: ClusterId,
        identities: &[Identity],
        issuers: &RoleIssuers,
    ) -> Self {
        match chain.and_then(|chain| chain.first()) {
            None => Self::Unknown,
            Some(leaf) => read(leaf, cluster, identities, issuers).unwrap_or_else(Self::Unusable),
        }
    }

    /// The buckets to which it is limited, if it is.
    pub(crate) fn scope(&self) -> Option<&Scope> {
        match self {
            Self::Known { scope, .. } => scope.as_ref(),
            Self::Unknown | Self::Unusable(_) => None,
        }
    }
}

/// The entry with which a certificate, given as DER, is revoked.
///
/// # Errors
/// If it is malformed, a CA's, or for another cluster.
pub fn revocation_entry(der: &[u8], cluster: ClusterId) -> Result<RevokedCertificate, String> {
    let certificate = decode(der)?;
    if certificate.is_ca() {
        return Err("it is a CA certificate, which cannot be revoked: rotate the CA".into());
    }
    let names = names(&certificate)?;
    let name = match own_uri(&names)? {
        Some(uri) => parse(uri, cluster)?.2,
        None => names.display(),
    };
    let entry = RevokedCertificate::new(id(&certificate), name, until_ms(&certificate));
    Ok(entry)
}

/// The cluster that a certificate is for.
///
/// # Errors
/// If the certificate names no cluster.
pub(crate) fn cluster_of(leaf: &CertificateDer<'_>) -> Result<ClusterId, String> {
    let certificate = decode(leaf)?;
    let uri = own_uri(&names(&certificate)?)?.ok_or(
        "the certificate has no name of the form `annulet://CLUSTER/ROLE/NAME`: if it is from \
         another issuer, set `cluster_id` and add an `[[identity]]` with role `peer`",
    )?;
    let cluster = uri.split('/').next().unwrap_or_default();
    cluster.parse().map_err(|error| {
        format!("the certificate's name `{SCHEME}{uri}` does not start with a cluster id: {error}")
    })
}

/// When the first of these certificates expires, in milliseconds since the Unix epoch.
pub(crate) fn first_expiry_ms(certificates: &[CertificateDer<'_>]) -> u64 {
    let decoded = certificates.iter().filter_map(|der| decode(der).ok());
    decoded.map(|one| until_ms(&one)).min().unwrap_or(0)
}

/// When a certificate should have been renewed, and when it expires. Tools that renew short-lived
/// ones do so before the last tenth of their lifetime.
pub(crate) fn warning_ms(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    const WARNING_MS_MAX: u64 = 30 * 86_400_000;
    let certificate = decode(certificate).ok()?;
    let from_s = u64::try_from(certificate.validity().not_before.timestamp()).unwrap_or(0);
    let expiry_ms = until_ms(&certificate);
    let lifetime_ms = expiry_ms.saturating_sub(from_s * 1_000);
    Some((
        expiry_ms - (lifetime_ms / 10).min(WARNING_MS_MAX),
        expiry_ms,
    ))
}

fn read(
    leaf: &CertificateDer<'_>,
    cluster: ClusterId,
    identities: &[Identity],
    issuers: &RoleIssuers,
) -> Result<Caller, String> {
    let certificate = decode(leaf)?;
    let names = names(&certificate)?;
    let uri = own_uri(&names)?.filter(|_| issuers.have_signed(&certificate));
    let (role, scope, name) = match uri {
        Some(uri) => parse(uri, cluster)?,
        None => {
            let name = names.display();
            let identity = identities.iter().find(|one| one.matches(&names));
            let identity = identity.ok_or_else(|| {
                format!(
                    "the certificate of `{name}` has no role: it has no name of the form \
                     `{SCHEME}CLUSTER/ROLE/NAME` from the cluster's own CA, and matches no \
                     `[[identity]]` of this node"
                )
            })?;
            let (role, scope) = identity.grant()?;
            (role, scope, name)
        }
    };
    Ok(Caller::Known {
        role,
        scope,
        name: name.to_owned(),
        id: id(&certificate),
        until_ms: until_ms(&certificate),
    })
}

fn decode(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|error| format!("invalid certificate: {error}"))?;
    Ok(certificate)
}

fn id(certificate: &X509Certificate<'_>) -> CertificateId {
    CertificateId::new(certificate.issuer().as_raw(), certificate.raw_serial())
}

fn until_ms(certificate: &X509Certificate<'_>) -> u64 {
    let until = certificate.validity().not_after.timestamp();
    u64::try_from(until).unwrap_or(0).saturating_mul(1000)
}

fn names<'a>(certificate: &'a X509Certificate<'a>) -> Result<Names<'a>, String> {
    let text = |attribute: &'a AttributeTypeAndValue<'a>| attribute.as_str().ok();
    let subject = certificate.subject();
    let units = subject.iter_organizational_unit();
    let mut names = Names {
        common_names: subject.iter_common_name().filter_map(text).collect(),
        organizations: subject.iter_organization().filter_map(text).collect(),
        organizational_units: units.filter_map(text).collect(),
        ..Names::default()
    };
    let alternative = certificate.subject_alternative_name().map_err(|error| {
        format!("invalid subject alternative names in the certificate: {error}")
    })?;
    for name in alternative.iter().flat_map(|all| &all.value.general_names) {
        match name {
            GeneralName::URI(uri) => names.uris.push(uri),
            GeneralName::DNSName(host) => names.dns.push(host),
            _ => {}
        }
    }
    Ok(names)
}

/// The certificate's `annulet://` name without the scheme, if it has one.
fn own_uri<'a>(names: &Names<'a>) -> Result<Option<&'a str>, String> {
    let mut own = names.uris.iter().filter_map(|uri| uri.strip_prefix(SCHEME));
    match (own.next(), own.next()) {
        (first, None) => Ok(first),
        (_, Some(_)) => Err(format!(
            "the certificate has several names of the form `{SCHEME}CLUSTER/ROLE/NAME`; only one \
             is allowed"
        )),
    }
}

/// Reads `CLUSTER/ROLE/NAME`, or `CLUSTER/scoped/NAME?SCOPE`.
fn parse(uri: &str, ours: ClusterId) -> Result<(Role, Option<Scope>, &str), String> {
    let parts: Vec<_> = uri.splitn(3, '/').collect();
    let [cluster, role, mut name] = parts[..] else {
        return Err(format!(
            "the certificate's name `{SCHEME}{uri}` has no role and name"
        ));
    };
    if cluster.parse() != Ok(ours) {
        return Err(format!(
            "the certificate is for cluster {cluster}, but this node belongs to cluster {ours}"
        ));
    }
    let role = Role::parse(role).map_err(|why| format!("the certificate has an {why}"))?;
    let mut scope = None;
    if role == Role::Scoped {
        let (holder, query) = name.split_once('?').unwrap_or((name, ""));
        let invalid = |why| format!("the certificate has an invalid scope: {why}");
        (name, scope) = (holder, Some(Scope::from_query(query).map_err(invalid)?));
    }
    if name.is_empty() {
        return Err("the certificate's name is empty".into());
    }
    Ok((role, scope, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_parsed_and_malformed_or_foreign_uris_are_refused() {
        let ours = ClusterId([0xab; 16]);
        let uri = |rest: &str| format!("{ours}/{rest}");
        let scope = Scope::new(&["a".into()], &[]).ok();
        for (rest, expected) in [
            ("peer/n1", (Role::Peer, None, "n1")),
            ("admin/a/b", (Role::Admin, None, "a/b")),
            ("client/web", (Role::Client, None, "web")),
            ("scoped/web?read=a", (Role::Scoped, scope, "web")),
        ] {
            assert_eq!(parse(&uri(rest), ours), Ok(expected));
        }
        let bad = ["", "peer", "owner/x", "peer/", "scoped/x", "scoped/?read=a"];
        for bad in bad {
            assert!(parse(&uri(bad), ours).is_err(), "{bad}");
        }
        assert!(parse(&uri("peer/n1"), ClusterId([1; 16])).is_err());
        assert!(parse("", ours).is_err());
    }

    #[test]
    fn malformed_certificate_is_unusable() {
        let of = |chain| Caller::of(chain, ClusterId::default(), &[], &RoleIssuers::All);
        let chain = [CertificateDer::from(vec![1, 2, 3])];
        assert!(matches!(of(Some(&chain)), Caller::Unusable(_)));
        assert_eq!(of(None), Caller::Unknown);
        assert_eq!(of(Some(&[])), Caller::Unknown);
    }
}
