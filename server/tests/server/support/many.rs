//! Several nodes of one cluster in one process.

use super::{Authority, CLUSTER, Caller, Running, eventually, listener, member, write_files};
use annulet_protocol::codec;
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use annulet_server::cluster_file::ClusterFile;
use annulet_server::{Config, Server, ServerError};
use std::path::PathBuf;
use tempfile::TempDir;
use tokio::net::TcpListener;

/// Nodes with the ids 0, 1 and so on. A node's port is bound before the node starts, so a client
/// that connects early waits.
pub(crate) struct Many {
    pub(crate) authority: Authority,
    pub(crate) servers: Vec<Option<Running>>,
    configs: Vec<Config>,
    ports: Vec<Option<TcpListener>>,
    directory: TempDir,
}

impl Many {
    /// Writes the files of `count` nodes, and applies `change` to the configuration of each.
    pub(crate) fn prepare(count: usize, change: impl Fn(Config) -> Config) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new();
        let ports: Vec<_> = (0..count).map(|_| Some(listener())).collect();
        let address = |at: usize| {
            let port = ports[at].as_ref().unwrap().local_addr().unwrap().port();
            format!("localhost:{port}")
        };
        let members: Vec<_> = (0..count)
            .map(|at| member(NodeId(at as u64), &address(at)))
            .collect();
        let config = |at: usize| {
            let own = directory.path().join(at.to_string());
            std::fs::create_dir(&own).unwrap();
            let mut config = write_files(&own, &authority, members.clone());
            config.limits.hello_ms = 20;
            config.advertise = Some(members[at].address.clone());
            // A restarted node listens on the same address.
            config.listen.clone_from(&members[at].address);
            change(config)
        };
        let configs = (0..count).map(config).collect();
        Self {
            authority,
            servers: (0..count).map(|_| None).collect(),
            configs,
            ports,
            directory,
        }
    }

    /// Starts or restarts a node.
    pub(crate) async fn start(&mut self, at: usize) {
        let config = self.configs[at].clone();
        let server = match self.ports[at].take() {
            Some(port) => Server::with_listener(config, port).await.unwrap(),
            None => Server::bind(config).await.unwrap(),
        };
        self.servers[at] = Some(Running::serve(server));
    }

    /// Starts a new node that joins through the first one, and returns its index.
    pub(crate) async fn join(&mut self) -> usize {
        self.join_by(Vec::new()).await
    }

    /// Like `join`, but the new node lists `seeds` before the first node.
    pub(crate) async fn join_by(&mut self, mut seeds: Vec<String>) -> usize {
        seeds.push(self.configs[0].advertised().to_owned());
        let at = self.servers.len();
        let own = self.directory.path().join(at.to_string());
        std::fs::create_dir(&own).unwrap();
        let port = listener();
        let address = format!("localhost:{}", port.local_addr().unwrap().port());
        let files = write_files(
            &own,
            &self.authority,
            vec![member(NodeId(at as u64), &address)],
        );
        self.configs.push(Config {
            cluster: None,
            join: seeds,
            listen: address.clone(),
            advertise: Some(address),
            ..files
        });
        self.ports.push(Some(port));
        self.servers.push(None);
        self.start(at).await;
        at
    }

    /// Starts all nodes before waiting for any to be ready, since a new node does not serve alone.
    /// The feature level has then risen, so no epoch follows by itself.
    pub(crate) async fn start_all(&mut self) {
        for at in 0..self.servers.len() {
            self.start(at).await;
        }
        for at in 0..self.servers.len() {
            self.until_ready(at).await;
            let caller = tokio::sync::Mutex::new(self.caller(at, "client").await);
            eventually(async || {
                let view = caller.lock().await.get("/v1/view").await.body;
                codec::decode_view(&view).unwrap().feature_level() == SUPPORTED
            })
            .await;
        }
    }

    /// Waits until a node is ready.
    pub(crate) async fn until_ready(&self, at: usize) {
        let caller = tokio::sync::Mutex::new(self.caller(at, "client").await);
        eventually(async || caller.lock().await.get("/readyz").await.status == 200).await;
    }

    /// Restarts a node, and returns the error if it fails to start.
    pub(crate) async fn try_start(&mut self, at: usize) -> Result<(), ServerError> {
        let server = Server::bind(self.configs[at].clone()).await?;
        self.servers[at] = Some(Running::serve(server));
        Ok(())
    }

    /// Waits until a node exits by itself.
    pub(crate) async fn ended(&mut self, at: usize) -> Result<(), ServerError> {
        self.servers[at].take().unwrap().ended().await
    }

    /// Edits a node's cluster file before the node starts.
    pub(crate) fn change_file(&self, at: usize, change: impl FnOnce(&mut ClusterFile)) {
        let path = self.configs[at].cluster.as_deref().unwrap();
        let mut file = ClusterFile::read(path).unwrap();
        change(&mut file);
        std::fs::write(path, file.to_text().unwrap()).unwrap();
    }

    /// Moves a stopped node to a new address, which only its own cluster file records.
    pub(crate) fn relocate(&mut self, at: usize) -> String {
        let port = listener();
        let address = format!("localhost:{}", port.local_addr().unwrap().port());
        self.change_file(at, |file| file.members[at].address.clone_from(&address));
        let config = &mut self.configs[at];
        config.advertise = Some(address.clone());
        config.listen.clone_from(&address);
        self.ports[at] = Some(port);
        address
    }

    /// Moves all nodes to new addresses while they are stopped. Each gets the others' addresses as
    /// seeds, and no cluster file.
    pub(crate) fn relocate_all(&mut self) -> Vec<String> {
        let all = 0..self.servers.len();
        let addresses: Vec<_> = all.map(|at| self.relocate(at)).collect();
        for (at, config) in self.configs.iter_mut().enumerate() {
            config.cluster = None;
            config.join.clone_from(&addresses);
            config.join.remove(at);
        }
        addresses
    }

    pub(crate) async fn stop(&mut self, at: usize) {
        let server = self.servers[at].take().unwrap();
        server.stop().await.unwrap();
    }

    /// Connects to a node with a certificate of this role.
    pub(crate) async fn caller(&self, at: usize, role: &str) -> Caller {
        let identity = self.authority.issue(CLUSTER, role);
        let client = self.authority.client(Some(&identity), b"http/1.1");
        self.servers[at].as_ref().unwrap().caller(client).await
    }

    /// The initial view, from the cluster file.
    pub(crate) fn view(&self) -> View {
        let file = ClusterFile::read(self.configs[0].cluster.as_deref().unwrap()).unwrap();
        file.view().unwrap()
    }

    /// A node's data directory.
    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.configs[at].data.clone()
    }

    /// The directory of a node's store.
    pub(crate) fn store(&self, at: usize) -> PathBuf {
        self.data(at).join("store")
    }
}
