//! Growing clusters: one node bootstraps, and others join.

use super::node::Node;
use super::{CLUSTER, Cluster, Options, Place, annulet, reserve_port};
use ::annulet::admin::NodeId;

impl Cluster {
    /// Bootstraps a cluster of one node.
    pub async fn bootstrap() -> Self {
        Self::bootstrap_with("").await
    }

    /// Like `bootstrap`, with these lines of `[limits]`, which also apply to joining nodes.
    pub async fn bootstrap_with(limits: &str) -> Self {
        let options = Options {
            limits: limits.into(),
            ..Options::default()
        };
        let node = new_node(0, "bootstrap = true", false);
        let mut cluster = Self::prepare(vec![node], &options);
        cluster.joining = options;
        cluster.restart(0).await;
        cluster
    }

    /// Starts a node of another cluster, which has a higher epoch and serves anyone. Its `ca.pem`
    /// has the CAs of both clusters.
    pub async fn start_foreign(&self) -> Self {
        const OTHER: &str = "ffffffffffffffffffffffffffffffff";
        let mut foreign = Self::prepared(Options {
            settings: "open_data = true".into(),
            ..Options::servers(1)
        });
        let certs = foreign.directory().join("certs");
        std::fs::remove_dir_all(&certs).expect("removes the certificates");
        let dir = certs.to_str().expect("a UTF-8 path");
        annulet(&["cert", "ca", "--dir", dir, "--cluster", OTHER]);
        annulet(&[
            "cert",
            "peer",
            "node-0",
            "--dir",
            dir,
            "--host",
            "127.0.0.1",
        ]);
        let read = |path| std::fs::read_to_string(path).expect("reads a file");
        let both = read(certs.join("ca.pem")) + &read(self.profile().ca);
        std::fs::write(certs.join("ca.pem"), both).expect("writes a file");
        foreign.write_cluster_file(1_000_000, "");
        let file = foreign.directory().join("cluster.toml");
        std::fs::write(&file, read(file.clone()).replace(CLUSTER, OTHER)).expect("writes a file");
        foreign.restart(0).await;
        foreign
    }

    /// Starts a node with this capacity in its own zone, and joins it through node `by`. The new
    /// node is behind a relay if `by` is. Returns its index.
    pub async fn join(&mut self, by: usize, capacity: u32) -> usize {
        self.join_as(by, &format!("capacity = {capacity}")).await
    }

    /// Like `join`, for a node in the named region.
    pub async fn join_region(&mut self, by: usize, region: &str) -> usize {
        self.join_as(by, &format!("region = \"{region}\"")).await
    }

    /// `what` is a configuration line that describes the new node.
    async fn join_as(&mut self, by: usize, what: &str) -> usize {
        let index = self.nodes.len();
        let seed = self.address(by);
        let membership = format!("join = [\"{seed}\"]\n{what}\nzone = \"z{index}\"");
        let is_relayed = self.nodes[by].relay.is_some();
        self.nodes.push(new_node(index, &membership, is_relayed));
        let certs = self.directory().join("certs");
        let certs = certs.to_str().expect("a UTF-8 path");
        let name = format!("node-{index}");
        annulet(&["cert", "peer", &name, "--dir", certs, "--host", "127.0.0.1"]);
        self.configure(index);
        self.restart(index).await;
        index
    }

    /// Deletes a stopped node's data, and configures its next start to join through node `by` as
    /// the replacement for `replaces`.
    pub fn lose_data(&mut self, node: usize, by: usize, replaces: NodeId) {
        std::fs::remove_dir_all(self.data(node)).expect("removes the data");
        let seed = self.address(by);
        self.nodes[node].membership = format!("join = [\"{seed}\"]\nreplace = \"{replaces}\"");
        self.configure(node);
    }

    /// Deletes a node's data, restarts the node and returns its first line of output.
    pub async fn start_without_data(&mut self, node: usize) -> String {
        std::fs::remove_dir_all(self.data(node)).expect("removes the data");
        self.try_restart(node).await
    }

    /// Deletes the data of these stopped nodes, and founds a new cluster with them. Waits until it
    /// has settled.
    pub async fn found_again(&mut self, nodes: &[usize]) {
        let seed = self.address(nodes[0]);
        for &node in nodes {
            std::fs::remove_dir_all(self.data(node)).expect("removes the data");
            self.nodes[node].membership = if node == nodes[0] {
                "bootstrap = true".to_owned()
            } else {
                format!("join = [\"{seed}\"]")
            };
            self.configure(node);
            self.restart(node).await;
        }
        let count = nodes.len();
        self.run(&format!(
            "cluster status --wait --nodes {count} --timeout 240s"
        ));
    }

    fn configure(&self, index: usize) {
        self.nodes[index].write_config(self.directory(), index, &self.joining);
    }
}

fn new_node(index: usize, membership: &str, is_relayed: bool) -> Node {
    let place = Place {
        zone: format!("z{index}"),
        ..Place::default()
    };
    let mut node = Node::local(place, reserve_port(), is_relayed);
    membership.clone_into(&mut node.membership);
    node
}
