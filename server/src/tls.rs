//! TLS 1.3 for clients and peers, and the identity of the remote end.
//!
//! A client certificate is optional, so that health checks need none. One that is presented must
//! come from the cluster's CA, or the handshake fails. Each endpoint then checks the [`role`] in
//! the certificate.

pub(crate) mod role;

use crate::access::Identity;
use crate::config::{Config, TlsFiles};
use crate::error::ServerError;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::revocation::{CertificateId, RevokedCertificate};
use arc_swap::ArcSwap;
use role::{Caller, Role, RoleIssuers};
use rustls::client::{ClientSessionMemoryCache, ClientSessionStore, Resumption};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// The ALPN id of HTTP/2.
pub(crate) const ALPN_H2: &[u8] = b"h2";
const ALPN_HTTP1: &[u8] = b"http/1.1";
/// The hosts of peers whose sessions are kept for resumption.
const PEER_HOSTS_MAX: usize = 1_024;
/// rustls divides the size of a client's session cache by this.
const TICKETS_PER_HOST: usize = 8;
/// The size limit of a certificate or key file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The cluster of a node without a cluster file: its `cluster_id`, or else its certificate's.
///
/// # Errors
/// Names the file that cannot be used, and why.
pub(crate) fn cluster_of(config: &Config) -> Result<ClusterId, String> {
    if let Some(cluster) = config.cluster_id {
        return Ok(cluster);
    }
    let files = config.tls_files();
    let chain = certificates(&files.cert, &read(&files.cert)?)?;
    // There is at least one.
    let leaf = chain
        .first()
        .ok_or_else(|| named(&files.cert, "the file contains no certificate"))?;
    role::cluster_of(leaf).map_err(|why| named(&files.cert, why))
}

/// The name that the certificate of the node at `host:port` must cover.
///
/// # Errors
/// If the host is not a valid name or IP address.
pub(crate) fn name_at(address: &str) -> Result<ServerName<'static>, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())
}

/// The certificates in use. A reload replaces all of them and the key of the session tickets, so
/// that certificates of a former CA stop working.
#[derive(Debug)]
pub(crate) struct Tls {
    settings: Settings,
    server: ArcSwap<ServerConfig>,
    client: ArcSwap<ClientConfig>,
    expiry: ArcSwap<Expiry>,
    issuers: ArcSwap<RoleIssuers>,
    /// The revoked certificates of the view in effect, sorted.
    revoked: watch::Sender<Vec<CertificateId>>,
    /// The digest of the files at the last check, whether or not they were usable.
    digest: AtomicU64,
}

/// The node's settings for its certificates.
#[derive(Debug)]
struct Settings {
    files: TlsFiles,
    cluster: ClusterId,
    name: ServerName<'static>,
    identities: Vec<Identity>,
}

/// When the certificates in use expire, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry {
    /// The node's certificate, or an intermediate one in its chain if that is earlier.
    pub(crate) node_ms: u64,
    /// The first of the trusted CAs.
    pub(crate) ca_ms: u64,
    /// When the first warning is due, and the expiry that it is about.
    warning_ms: (u64, u64),
}

impl Expiry {
    /// The expiry of a certificate that should be renewed by now.
    pub(crate) fn imminent_ms(self, now_ms: u64) -> Option<u64> {
        let (from_ms, expiry_ms) = self.warning_ms;
        (from_ms <= now_ms).then_some(expiry_ms)
    }
}

/// The result of checking the certificate files.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// They have not changed.
    Unchanged,
    /// They changed and are in use.
    Done,
    /// They changed but are unusable, so the previous ones stay in use.
    Failed(String),
}

impl Tls {
    /// Loads and checks this node's certificates.
    ///
    /// # Errors
    /// Names the file that cannot be used, and why.
    pub(crate) fn load(config: &Config, cluster: ClusterId) -> Result<Self, ServerError> {
        let advertised = config.advertised();
        let settings = Settings {
            files: config.tls_files(),
            cluster,
            name: name_at(advertised)
                .map_err(|why| ServerError::Tls(format!("`{advertised}`: {why}")))?,
            identities: config.identity.clone(),
        };
        let content = Content::read(&settings).map_err(ServerError::Tls)?;
        Ok(Self {
            server: ArcSwap::from_pointee(content.server()?),
            client: ArcSwap::from_pointee(content.client().map_err(ServerError::Tls)?),
            expiry: ArcSwap::from_pointee(content.expiry()),
            issuers: ArcSwap::from_pointee(content.issuers()),
            digest: AtomicU64::new(content.digest()),
            revoked: watch::Sender::default(),
            settings,
        })
    }

    /// Identifies the holder of a verified chain, for a node of `cluster`.
    pub(crate) fn identify(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
        cluster: ClusterId,
    ) -> Caller {
        match Caller::of(
            chain,
            cluster,
            &self.settings.identities,
            &self.issuers.load(),
        ) {
            Caller::Known { id, name, .. } if self.is_revoked(&id) => {
                Caller::Unusable(format!("the certificate of `{name}` was revoked"))
            }
            caller => caller,
        }
    }

    pub(crate) fn is_revoked(&self, id: &CertificateId) -> bool {
        self.revoked.borrow().binary_search(id).is_ok()
    }

    /// Takes the list of a new view. Connections are woken only if it has changed.
    pub(crate) fn set_revoked(&self, revoked: &[RevokedCertificate]) {
        let ids: Vec<_> = revoked.iter().map(|entry| entry.id.clone()).collect();
        self.revoked
            .send_if_modified(|known| std::mem::replace(known, ids) != *known);
    }

    /// Returns once this caller's certificate is revoked.
    pub(crate) async fn revocation_of(&self, caller: &Caller) {
        let Caller::Known { id, .. } = caller else {
            return std::future::pending().await;
        };
        let mut revoked = self.revoked.subscribe();
        // The sender is in `self`, so this cannot fail.
        let _ = revoked.wait_for(|all| all.binary_search(id).is_ok()).await;
    }

    pub(crate) fn expiry(&self) -> Expiry {
        **self.expiry.load()
    }

    /// For accepting connections.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        self.server.load_full()
    }

    /// For connecting to peers.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        self.client.load_full()
    }

    /// Reloads the files if they changed. It blocks on the disk.
    pub(crate) fn reload(&self) -> Reload {
        let content = match Content::read(&self.settings) {
            Ok(content) => content,
            // A file may be missing briefly while it is replaced. The next check retries.
            Err(why) => return self.failed(0, why),
        };
        let digest = content.digest();
        if digest == self.digest.load(Ordering::Relaxed) {
            return Reload::Unchanged;
        }
        let configs = content
            .server()
            .and_then(|server| Ok((server, content.client()?)));
        match configs {
            Ok((server, client)) => {
                // First, so that a newly trusted issuer is never taken for the cluster's own.
                self.issuers.store(Arc::new(content.issuers()));
                self.server.store(Arc::new(server));
                self.client.store(Arc::new(client));
                self.expiry.store(Arc::new(content.expiry()));
                self.digest.store(digest, Ordering::Relaxed);
                Reload::Done
            }
            // The certificate may not be valid yet, so every check retries. It is reported once.
            Err(Unusable::NotValidYet(why) | Unusable::Other(why)) => self.failed(!digest, why),
        }
    }

    /// Reports a failure only once per digest.
    fn failed(&self, digest: u64, why: String) -> Reload {
        match self.digest.swap(digest, Ordering::Relaxed) {
            before if before == digest => Reload::Unchanged,
            _ => Reload::Failed(why),
        }
    }
}

/// Why the certificates cannot be used.
enum Unusable {
    /// Time alone can cure this.
    NotValidYet(String),
    Other(String),
}

impl From<String> for Unusable {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<Unusable> for ServerError {
    fn from(unusable: Unusable) -> Self {
        match unusable {
            Unusable::NotValidYet(why) => Self::NotValidYet(why),
            Unusable::Other(why) => Self::Tls(why),
        }
    }
}

/// A snapshot of the files' contents.
struct Content<'a> {
    settings: &'a Settings,
    files: &'a TlsFiles,
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

impl<'a> Content<'a> {
    fn read(settings: &'a Settings) -> Result<Self, String> {
        let files = &settings.files;
        Ok(Self {
            settings,
            files,
            ca: read(&files.ca)?,
            cert: read(&files.cert)?,
            key: read(&files.key)?,
        })
    }

    fn digest(&self) -> u64 {
        let parts = [&self.ca, &self.cert, &self.key];
        let digests: Vec<u8> = parts
            .iter()
            .flat_map(|p| xxh3_64(p).to_be_bytes())
            .collect();
        xxh3_64(&digests)
    }

    fn expiry(&self) -> Expiry {
        let own = certificates(&self.files.cert, &self.cert).unwrap_or_default();
        let trusted = certificates(&self.files.ca, &self.ca).unwrap_or_default();
        let warnings = own.iter().chain(&trusted).filter_map(role::warning_ms);
        Expiry {
            node_ms: role::first_expiry_ms(&own),
            ca_ms: role::first_expiry_ms(&trusted),
            warning_ms: warnings.min().unwrap_or((u64::MAX, 0)),
        }
    }

    fn issuers(&self) -> RoleIssuers {
        let trusted = certificates(&self.files.ca, &self.ca).unwrap_or_default();
        RoleIssuers::among(trusted, self.settings.cluster, &self.settings.identities)
    }

    fn roots(&self) -> Result<Arc<RootCertStore>, String> {
        let mut roots = RootCertStore::empty();
        for cert in certificates(&self.files.ca, &self.ca)? {
            roots
                .add(cert)
                .map_err(|error| named(&self.files.ca, error))?;
        }
        Ok(Arc::new(roots))
    }

    /// This node's chain and key. Peers and clients require it to have role `peer`.
    fn chain(&self) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|error| named(&self.files.key, format!("no private key: {error:?}")))?;
        let chain = certificates(&self.files.cert, &self.cert)?;
        match Caller::of(
            Some(&chain),
            self.settings.cluster,
            &self.settings.identities,
            &self.issuers(),
        ) {
            Caller::Known {
                role: Role::Peer, ..
            } => Ok((chain, key)),
            Caller::Unusable(why) => Err(named(&self.files.cert, why)),
            Caller::Known { .. } | Caller::Unknown => Err(named(
                &self.files.cert,
                "a node's certificate must have role `peer`",
            )),
        }
    }

    /// Checks the chain against the CA, as peers will.
    fn check_vouched(
        &self,
        verifier: &dyn ClientCertVerifier,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), Unusable> {
        let Some((own, others)) = chain.split_first() else {
            return Ok(());
        };
        let now = Duration::from_millis(crate::clock::now_ms());
        let now = UnixTime::since_unix_epoch(now);
        let roots = self.roots()?;
        let algorithms = provider().signature_verification_algorithms.all;
        // A node is the server of some connections and the client of others.
        let checked = verifier.verify_client_cert(own, others, now).and_then(|_| {
            let own = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(&own, &roots, others, now, algorithms)
        });
        checked.map_err(|error| match error {
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
            ) => Unusable::NotValidYet(named(&self.files.cert, error)),
            _ => Unusable::Other(named(&self.files.cert, error)),
        })
    }

    /// Checks that the certificate covers the advertised host, as clients and peers will.
    fn check_named(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let Some(own) = chain.first() else {
            return Ok(());
        };
        let own = ParsedCertificate::try_from(own);
        let named_right = own.and_then(|own| verify_server_name(&own, &self.settings.name));
        named_right.map_err(|_| {
            let host = self.settings.name.to_str();
            let why = format!(
                "the certificate is not valid for `{host}`, this node's advertised host: issue one \
                 with `annulet cert peer NAME --host {host}`, or set `advertise` to a host that it \
                 covers"
            );
            named(&self.files.cert, why)
        })
    }

    fn server(&self) -> Result<ServerConfig, Unusable> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots()?, provider())
            .allow_unauthenticated()
            .build()
            .map_err(|error| named(&self.files.ca, error))?;
        let (chain, key) = self.chain()?;
        self.check_vouched(&*verifier, &chain)?;
        self.check_named(&chain)?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(|error| named(&self.files.cert, error))?;
        config.alpn_protocols = vec![ALPN_H2.to_vec(), ALPN_HTTP1.to_vec()];
        // Clients hold their own sessions, so any number of them can resume. The key is this
        // configuration's alone.
        config.ticketer = Ticketer::new().map_err(|error| error.to_string())?;
        Ok(config)
    }

    fn client(&self) -> Result<ClientConfig, String> {
        let (chain, key) = self.chain()?;
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| error.to_string())?
            .with_root_certificates(self.roots()?)
            .with_client_auth_cert(chain, key)
            .map_err(|error| named(&self.files.cert, error))?;
        config.alpn_protocols = vec![ALPN_HTTP1.to_vec()];
        config.resumption = Resumption::store(peer_sessions());
        Ok(config)
    }
}

/// rustls evicts an entry as soon as the cache is full, so it gets room for one more.
fn peer_sessions() -> Arc<dyn ClientSessionStore> {
    let tickets = (PEER_HOSTS_MAX + 1) * TICKETS_PER_HOST;
    Arc::new(ClientSessionMemoryCache::new(tickets))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(annulet_net::tls_provider())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let length = std::fs::metadata(path)
        .map_err(|error| named(path, error))?
        .len();
    if length > FILE_BYTES_MAX {
        return Err(named(path, "the file is too large for a certificate file"));
    }
    std::fs::read(path).map_err(|error| named(path, error))
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let certificates = read.map_err(|error| named(path, format!("{error:?}")))?;
    if certificates.is_empty() {
        return Err(named(path, "the file contains no certificate"));
    }
    Ok(certificates)
}

fn named(path: &Path, why: impl std::fmt::Display) -> String {
    format!("certificates: `{}`: {why}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_cache_holds_as_many_peers_as_stated() {
        let sessions = peer_sessions();
        let host = |n| name_at(&format!("kv-{n}:7400")).unwrap();
        for n in 0..PEER_HOSTS_MAX {
            sessions.set_kx_hint(host(n), rustls::NamedGroup::X25519);
        }
        assert!((0..PEER_HOSTS_MAX).all(|n| sessions.kx_hint(&host(n)).is_some()));
    }
}
