//! Two regions on one machine: a network for each, joined by a slow link that can be cut.
//!
//! Each region is a network namespace with one address for its nodes. In the other region, that
//! address belongs to relays, which forward traffic over the link after a delay. Clients and nodes
//! of both regions therefore use the same addresses, and can only communicate over the link.

use super::node::Node;
use super::relay::{Passage, Relay};
use super::space::Space;
use super::{Cluster, Options, Place, wire};
use annulet::{Client, Config, Profile};
use std::process::Command;
use std::time::Duration;

/// The regions' names.
pub const NAMES: [&str; 2] = ["east", "west"];
/// The address of each region's nodes, in both networks. The ports can be fixed, because the
/// networks are private.
const HOSTS: [&str; 2] = ["10.77.1.1", "10.77.2.1"];
const PORTS: [u16; 2] = [7410, 7420];
/// The addresses of the two ends of the link.
const ENDS: [&str; 2] = ["10.77.0.1", "10.77.0.2"];
/// The name of both ends.
const LINK: &str = "between";

/// How the link fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// It is down, and both ends see that.
    Down,
    /// All packets are dropped, and neither end gets an error.
    Silent,
    /// Like `Down`, but data in flight is lost and connections across the link are closed.
    Lossy,
}

/// Two regions and the cluster that spans them.
pub struct Regions {
    // Drop order: the processes exit before their network is removed.
    /// The cluster. The first region's nodes come first.
    pub cluster: Cluster,
    /// Each region's relays to the nodes of the other region.
    relays: [Vec<Relay>; 2],
    spaces: [Space; 2],
    /// The number of nodes in the first region.
    first: usize,
    named: bool,
}

impl Regions {
    /// Starts `each` nodes per region, each in its own zone, with `delay` between the regions.
    /// Returns `None` if the test must be skipped.
    pub async fn start(each: usize, delay: Duration) -> Option<Self> {
        Self::start_named([each; 2], delay, NAMES).await
    }

    /// Like `start`, with `counts` nodes on the two sides, all in one region. A key's replicas are
    /// then split unevenly across the link.
    pub async fn start_as_one(counts: [usize; 2], delay: Duration) -> Option<Self> {
        Self::start_named(counts, delay, ["", ""]).await
    }

    async fn start_named(counts: [usize; 2], delay: Duration, names: [&str; 2]) -> Option<Self> {
        let spaces = Space::make()?;
        connect(&spaces);
        let mut relays = [Vec::new(), Vec::new()];
        let mut nodes = Vec::new();
        for region in 0..2 {
            for index in 0..counts[region] {
                let port = PORTS[region] + u16::try_from(index).expect("few nodes");
                let address = format!("{}:{port}", HOSTS[region]);
                let other = 1 - region;
                let at = address.clone();
                let target = format!("{}:{port}", ENDS[region]);
                let relay = spaces[other].run(async move { Relay::at(&at, target) });
                let relay = relay.await;
                relay.delay(delay);
                relays[other].push(relay);
                let place = Place {
                    zone: zone(region, index),
                    region: names[region].into(),
                    capacity: None,
                };
                let listen = format!("0.0.0.0:{port}");
                let node = Node::new(place, listen, address);
                nodes.push(node.inside(spaces[region].name()));
            }
        }
        let mut cluster = Cluster::prepare(nodes, &Options::default());
        cluster.begin_all().await;
        Some(Self {
            cluster,
            relays,
            spaces,
            first: counts[0],
            named: names == NAMES,
        })
    }

    /// A client in a region, with that region in its profile. `change` can adjust the profile and
    /// the configuration.
    pub async fn client(
        &self,
        region: usize,
        change: impl FnOnce(&mut Profile, &mut Config),
    ) -> Client {
        let mut profile = self.cluster.profile();
        profile.region = self.named.then(|| NAMES[region].into());
        let mut config = Config::of(&profile);
        change(&mut profile, &mut config);
        let connecting = async move { Client::connect_with(profile, config).await };
        let client = self.spaces[region].run(connecting).await;
        client.expect("a reachable cluster")
    }

    /// Runs `work` in a region's network. Admin calls need this, because they connect from the
    /// calling thread.
    pub async fn run<T: Send + 'static>(
        &self,
        region: usize,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.spaces[region].run(work).await
    }

    /// A command that runs the `annulet` binary in a region.
    pub fn command(&self, region: usize) -> Command {
        self.cluster.nodes[region * self.first].command()
    }

    /// The value of one of a node's metrics.
    pub async fn metric(&self, node: usize, name: &'static str) -> f64 {
        let tls = wire::tls(&self.cluster, Some("tester"));
        let address = self.cluster.address(node);
        let asking = async move { wire::metric(&address, &tls, name).await };
        let region = usize::from(node >= self.first);
        self.spaces[region].run(asking).await
    }

    /// The bytes that a region has sent in its requests to the other.
    pub fn bytes_sent(&self, region: usize) -> u64 {
        let relays = self.relays[region].iter();
        relays.map(|relay| relay.counts().bytes_there).sum()
    }

    /// Cuts the link.
    pub fn cut(&self, outage: Outage) {
        match outage {
            Outage::Down => self.spaces[0].ip(&["link", "set", LINK, "down"]),
            Outage::Silent => self.spaces.iter().for_each(|space| space.filter(DROP_ALL)),
            Outage::Lossy => {
                self.pass(Passage::Cut);
                self.cut(Outage::Down);
            }
        }
    }

    /// Undoes [`Regions::cut`].
    pub fn heal(&self, outage: Outage) {
        match outage {
            Outage::Down => self.spaces[0].ip(&["link", "set", LINK, "up"]),
            Outage::Silent => self.spaces.iter().for_each(|space| space.filter(DROP_NONE)),
            Outage::Lossy => {
                self.heal(Outage::Down);
                self.pass(Passage::Open);
            }
        }
    }

    fn pass(&self, passage: Passage) {
        for relay in self.relays.iter().flatten() {
            relay.set(passage);
        }
    }
}

const DROP_ALL: &str = "table inet annulet {
    chain arriving {
        type filter hook input priority 0; policy accept;
        iifname \"between\" drop
    }
}
";
const DROP_NONE: &str = "delete table inet annulet\n";

/// The zone of the node with this index in a region.
pub fn zone(region: usize, index: usize) -> String {
    format!("{}-{index}", NAMES[region])
}

/// Joins two namespaces by a link, and gives them their addresses.
fn connect(spaces: &[Space; 2]) {
    let [one, other] = spaces;
    let pair = ["type", "veth", "peer", "name", LINK, "netns", other.name()];
    one.ip(&[&["link", "add", LINK][..], &pair].concat());
    for (space, end) in spaces.iter().zip(ENDS) {
        space.ip(&["addr", "add", &format!("{end}/24"), "dev", LINK]);
        space.ip(&["link", "set", LINK, "up"]);
        for host in HOSTS {
            space.ip(&["addr", "add", &format!("{host}/32"), "dev", "lo"]);
        }
    }
}
