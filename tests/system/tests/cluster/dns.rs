//! Nodes with host names keep working while DNS is slow or down.

use annulet_tests::cluster::calls::{until, until_within};
use annulet_tests::cluster::dns::Dns;
use annulet_tests::cluster::{Cluster, Options, TIMEOUT};

async fn start() -> Cluster {
    let options = Options {
        limits: "hello_ms = 500".into(),
        ..Options::servers(3)
    };
    let mut cluster = Cluster::prepared_with_names(&options);
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.run("cluster status --wait --check --timeout 60s");
    cluster
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn long_tier_new_clients_and_restarted_nodes_work_while_each_lookup_takes_five_seconds() {
    let mut cluster = start().await;
    cluster.set_dns(Dns::Slow);
    for node in 0..2 {
        assert!(cluster.stop(node));
        cluster.restart(node).await;
    }
    cluster.run("cluster status --wait --check --timeout 90s");
    cluster.run("bucket create new --mode strong");
    cluster.run("put k v --level all");
    assert!(cluster.log(2).contains("DNS is slow or failing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_find_each_other_again_without_dns() {
    let mut cluster = start().await;
    cluster.set_dns(Dns::Down);
    let (code, text) = cluster.cli("get k");
    assert!(
        code != Some(0) && text.contains("DNS lookup of `kv-"),
        "{text}"
    );
    cluster.kill(2);
    let count = |cluster: &Cluster, line| cluster.log(0).matches(line).count();
    let returns = count(&cluster, "a peer is reachable again");
    until("the loss is logged", async || {
        count(&cluster, "a peer is unreachable") > returns
    })
    .await;
    cluster.restart(2).await;
    until("the return is logged", async || {
        count(&cluster, "a peer is reachable again") > returns
    })
    .await;
    let losses = count(&cluster, "a peer is unreachable");
    assert_eq!(losses, count(&cluster, "a peer is reachable again"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_is_degraded_while_a_node_cannot_resolve_its_peers() {
    let mut cluster = start().await;
    assert!(cluster.stop(2));
    cluster.cut_dns_of(2);
    cluster.restart(2).await;
    let line = format!("{}: cannot reach", cluster.address(2));
    until_within(2 * TIMEOUT, "the status names the node", async || {
        let (code, text) = cluster.cli("cluster status --check");
        code == Some(1) && text.contains(&line)
    })
    .await;
    assert_ne!(cluster.cli("cluster status --check --summary").0, Some(0));
    assert!(
        cluster
            .log(2)
            .contains("the DNS lookup of `kv-0.test` failed")
    );
    cluster.mend_dns();
    cluster.run("cluster status --wait --check --timeout 60s");
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "it stands in for a node")]
async fn a_new_client_connects_while_the_first_address_of_its_only_seed_hangs() {
    let mut cluster = Cluster::prepared_with_names(&Options::servers(1));
    cluster.restart(0).await;
    let address = cluster.address(0);
    let (_, port) = address.rsplit_once(':').unwrap();
    // It never accepts, but its kernel completes the connections.
    let _hung = std::net::TcpListener::bind(format!("127.0.0.2:{port}")).unwrap();
    cluster.set_dns(Dns::TwoAddresses);
    assert!(cluster.run("bucket show default").contains("lww"));
}
