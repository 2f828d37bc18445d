"""Replication over links that are thin, lossy or cut."""

import itertools
import time

import pytest

from harness import wait_for
from regions import clients, links
from regions.clients import await_keys, fill, names
from regions.sites import REGIONS, SETTLE_SECONDS, sites


def test_a_backlog_drains_on_a_thin_link_and_is_not_pulled_as_well(build):
    with sites(build, REGIONS[:2]) as cluster:
        assert links.catch_up(cluster, 30).crossings < 2
        assert cluster.metric("eu", "forwarding_dropped_total") == 0


def test_a_large_value_crosses_a_lossy_link_and_later_writes_pass_it(build):
    with sites(build, REGIONS[:2]) as cluster:
        large, small = links.large_value(cluster, 12_000_000)
        assert small < large


def test_the_rate_limit_bounds_what_a_region_sends(build):
    rate, keys = 100_000, names("k", 300)
    with sites(build, REGIONS[:2]) as cluster:
        for node in (1, 2, 3):
            cluster.restart("eu", node, ANNULET_SERVER_LIMITS_WAN_BYTES_PER_SECOND=str(rate))
        cluster.settle()
        start = time.monotonic()
        cluster.submit("eu", fill, keys, links.VALUE).result()
        seconds = cluster.submit("us", await_keys, keys).result() - start
        sent = cluster.metric("eu", "wan_bytes_total")
        assert len(keys) * links.VALUE / 2 < sent < 2 * 3 * rate * seconds


def test_another_replica_takes_the_writes_of_a_receiver_with_a_full_disk(build):
    keys = names("k", 300)
    with sites(build, REGIONS[:2]) as cluster:
        cluster.restart("us", 1, ANNULET_SERVER_LIMITS_DISK_RESERVE_BYTES=str(1 << 50))
        wait_for("a full disk", lambda: "1 with a full disk" in cluster.cli("cluster status"))
        cluster.submit("eu", fill, keys, 100).result()
        wait_for("forwarding", lambda: cluster.metric("eu", "forwarded_total") >= len(keys))
        assert cluster.metric("eu", "forwarding_dropped_total") == 0
        cluster.submit("us", await_keys, keys).result()
        # The full node refuses its own copies.
        wait_for("dropped hints", lambda: cluster.metric("us", "forwarding_dropped_total") > 0)


@pytest.mark.parametrize("link", list(itertools.combinations(REGIONS, 2)), ids="-".join)
def test_a_rebuild_finishes_whichever_link_is_cut(build, link):
    keys = names("k", 300)
    with sites(build) as cluster:
        cluster.submit("eu", fill, keys, 1000, "all").result()
        before = cluster.status()
        region_of = {node["id"]: node["region"] for node in before["members"]}
        (controller,) = before["controllers"]
        region = next(one for one in link if one != region_of[controller["id"]])
        nodes = [node for node in before["members"] if node["region"] == region]
        dead = next(node["address"] for node in nodes if node["id"] not in before["keepers"])
        (cluster.operator,) = set(REGIONS) - set(link)
        cluster.wan.cut_link = set(link)
        cluster.kill(dead)
        cluster.start([(region, 4)])
        cluster.cli(f"node leave {dead} --yes")
        deadline = time.monotonic() + SETTLE_SECONDS
        while dead in (status := cluster.cli("cluster status")):
            assert time.monotonic() < deadline, status
            time.sleep(2)
        assert "controller: " in status
        assert cluster.address(region, 4) in status
        cluster.kill(next(node["address"] for node in nodes if node["address"] != dead))
        cluster.submit(region, await_keys, keys).result()


def test_a_bucket_with_a_quota_keeps_serving_after_its_cut_off_region_restarts(build):
    with sites(build) as cluster:
        cluster.cli("bucket create sessions --mode strong --regions eu --max-bytes 800KiB")
        cluster.submit("eu", clients.put_sessions, "sessions", 1).result()
        cluster.wan.cut_off = "eu"
        for node in (1, 2, 3):
            cluster.restart("eu", node)
        wait_for("the restarts", lambda: "3 of 9 nodes up" in cluster.cli("cluster status"))
        # Without expiry, 400 of them would fill the quota.
        cluster.submit("eu", clients.put_sessions, "sessions", 600).result()
