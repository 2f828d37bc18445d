//! Nodes with host names, whose lookups a test can slow down or fail. `dns.c` is the name server.

use super::node::Node;
use super::{Cluster, Options, Place, reserve_port};
use std::path::PathBuf;

/// The state of the name server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dns {
    Working,
    Slow,
    Down,
    /// Each name has the address 127.0.0.2 before its node's.
    TwoAddresses,
}

impl Cluster {
    /// Configures nodes that only the processes of [`Cluster::cli`], and they, can resolve.
    pub fn prepared_with_names(options: &Options) -> Self {
        let node = |(index, place): (usize, &Place)| {
            let port = reserve_port();
            let listen = format!("127.0.0.1:{port}");
            Node::new(place.clone(), listen, format!("kv-{index}.test:{port}"))
        };
        let nodes = options.places.iter().enumerate().map(node).collect();
        let mut cluster = Self::prepare(nodes, options);
        let library = cluster.compile("dns", include_str!("dns.c"));
        let state = cluster.dns_state("");
        let environment = vec![("LD_PRELOAD", library), ("DNS_STATE", state)];
        for node in &mut cluster.nodes {
            node.environment.clone_from(&environment);
        }
        cluster.cli_environment = environment;
        cluster
    }

    /// Changes the name server for all processes.
    pub fn set_dns(&self, dns: Dns) {
        for (state, suffix) in [
            (Dns::Slow, ".slow"),
            (Dns::Down, ".down"),
            (Dns::TwoAddresses, ".two"),
        ] {
            if dns == state {
                std::fs::write(self.dns_state(suffix), "").expect("writes a file");
            } else {
                drop(std::fs::remove_file(self.dns_state(suffix)));
            }
        }
    }

    /// Gives a node a name server of its own, which is down, from its next start.
    pub fn cut_dns_of(&mut self, node: usize) {
        std::fs::write(self.dns_state("-own.down"), "").expect("writes a file");
        let state = self.dns_state("-own");
        self.nodes[node].environment.push(("DNS_STATE", state));
    }

    /// Ends [`Cluster::cut_dns_of`].
    pub fn mend_dns(&self) {
        std::fs::remove_file(self.dns_state("-own.down")).expect("removes a file");
    }

    fn dns_state(&self, suffix: &str) -> PathBuf {
        self.directory().join(format!("dns{suffix}"))
    }
}
