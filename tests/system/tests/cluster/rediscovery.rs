//! An idle client finds its cluster after every node was replaced, and never another cluster.

use annulet::{Client, ConnectOptions, Profile};
use annulet_tests::cluster::Cluster;
use annulet_tests::cluster::calls::until;

/// A client that has read this profile, and has no connection.
async fn idle_client(cluster: &Cluster, name: &str, profile: &Profile) -> Client {
    let path = cluster.directory().join(name);
    profile.save(&path).unwrap();
    let options = ConnectOptions {
        profile: Some(path),
        ..ConnectOptions::default()
    };
    options.connect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_client_follows_its_profile_or_its_view_cache_to_the_new_nodes() {
    let mut cluster = Cluster::bootstrap().await;
    cluster.run("cluster status --wait --timeout 60s");
    cluster.run("put k v");
    let cache = cluster.directory().join("shared.cache");
    let old = cluster.profile();
    let cached = Profile {
        view_cache: Some(cache.clone()),
        ..old.clone()
    };
    let by_seeds = idle_client(&cluster, "seeds.toml", &old).await;
    let by_cache = idle_client(&cluster, "cache.toml", &cached).await;
    let foreign = cluster.start_foreign().await;
    let trusting = Profile {
        ca: foreign.profile().ca,
        ..old.clone()
    };
    let misled = idle_client(&cluster, "misled.toml", &trusting).await;

    cluster.join(0, 1).await;
    cluster.run("cluster status --wait --nodes 2 --timeout 240s");
    // Another process with the same profile updates the cache.
    until("the first view is cached", async || cache.exists()).await;
    std::fs::remove_file(&cache).unwrap();
    let _other = idle_client(&cluster, "cache.toml", &cached).await;
    until("the new view is cached", async || cache.exists()).await;
    cluster.run(&format!("node leave {} --wait --yes", cluster.address(0)));
    cluster.kill(0);

    let with_seed = |name: &str, seed: String| {
        let seeds = vec![seed];
        let profile = Profile {
            seeds,
            ..old.clone()
        };
        profile.save(&cluster.directory().join(name)).unwrap();
    };
    with_seed("seeds.toml", cluster.address(1));
    for client in [by_seeds, by_cache] {
        assert_eq!(client.view().members[0].address, cluster.address(0));
        assert_eq!(client.view().members.len(), 1);
        let entry = client.bucket("default").get("k").await.unwrap();
        assert_eq!(entry.unwrap().value, "v");
    }

    with_seed("misled.toml", foreign.address(0));
    let before = misled.view();
    assert!(misled.bucket("default").get("k").await.is_err());
    assert_eq!(misled.view(), before);
}
