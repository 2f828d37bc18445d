"""The manual's steps for evacuating a region, and for one that is lost."""

import json

from regions.clients import await_keys, fill, names
from regions.sites import sites

KEYS = names("k", 200)
# The options of each bucket.
BUCKETS = {
    "global": "--mode strong",
    "pair": "--mode strong --regions ap,eu",
    "only": "--mode lww --regions ap",
}


def populate(cluster):
    """Writes to every bucket, and returns the nodes of `ap`."""
    cluster.submit("ap", fill, KEYS, 100, "all").result()
    for name, options in BUCKETS.items():
        cluster.cli(f"bucket create {name} {options}")
        cluster.cli(f"put --bucket {name} k {name}")
    return [cluster.address("ap", node) for node in (1, 2, 3)]


def check(cluster, *buckets):
    assert [one["region"] for one in cluster.status()["forwarding"]] == ["eu", "us"]
    cluster.submit("us", await_keys, KEYS).result()
    for name in buckets:
        assert cluster.cli(f"get --bucket {name} k").strip() == name


def test_an_evacuated_region_leaves_a_cluster_that_restores_its_own_backup(build):
    with sites(build) as cluster:
        nodes = populate(cluster)
        cluster.cli("backup moved --bucket only")
        cluster.cli("bucket delete only --yes")
        cluster.cli("restore moved --regions eu")
        cluster.cli("cluster apply --yes " + " ".join(f"--leave {node}" for node in nodes))
        cluster.cli("cluster status --wait --nodes 6 --timeout 500s")
        check(cluster, *BUCKETS)

        cluster.cli("backup saved --bucket pair")
        cluster.cli("bucket delete pair --yes")
        assert "`ap`, which the cluster lacks" in cluster.run("restore saved").stderr
        check(cluster, "pair")
        # The admin profile has no region, and the bucket reads at `local_quorum`.
        assert len(cluster.cli("export -").splitlines()) == len(KEYS)


def test_a_lost_region_is_given_up_and_its_bucket_restored_elsewhere(build):
    with sites(build) as cluster:
        nodes = populate(cluster)
        cluster.cli("backup earlier --bucket only")
        cluster.wan.cut_off = "ap"
        for node in nodes:
            cluster.kill(node)
        assert [one["lag_ms"] for one in cluster.status()["forwarding"]][1:] == [None, None]
        failed = cluster.run("backup during --bucket default --timeout 2s", None)
        assert failed.returncode != 0 and "--level quorum" in failed.stderr, failed.stderr
        cluster.cli("backup during --bucket default --level quorum")

        cluster.cli("bucket delete only --yes")
        cluster.cli("restore earlier --regions eu")
        for node in nodes:
            cluster.cli(f"node leave {node} --yes")
        given_up = cluster.cli(f"--json cluster recover --accept-loss {','.join(nodes)} --yes")
        buckets = json.loads(given_up)["accepted_loss"]["buckets"]
        at_risk = {one["bucket"]: one["can_lose_writes"] for one in buckets}
        assert at_risk == {"default": True, "global": False, "pair": True}
        cluster.settle()
        check(cluster, *BUCKETS)
