"""Measures three regions of three nodes, with a delay between the regions, against targets.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from functools import partial

from compare.processes import run_main
from figures import Case, Figure, run_cases
from harness import Build
from regions import clients, links, moves
from regions.clients import await_keys, fill, names
from regions.links import VALUE
from regions.sites import REGIONS, ROUND_TRIP, SETTLE_SECONDS, sites

FAR = 0.2
# How long a new client process may take to start and connect.
START_SECONDS = 4
# How long traffic is still counted after the last region has the data.
TAIL_SECONDS = 5


def session(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build) as cluster:
        cluster.cli("bucket create sessions --mode strong --regions eu")
        job = cluster.submit("eu", clients.django_session, "sessions", max(1, int(200 * scale)))
        read, change = job.result()
    text = f"A homed Django session: read {read * 1e3:.1f} ms, change {change * 1e3:.1f} ms"
    yield Figure(text, "no WAN round trip", change < ROUND_TRIP)


def rebuild(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build) as cluster:
        cluster.submit("eu", fill, names("k", int(2000 * scale)), VALUE, "all").result()
        before = cluster.status()
        local = [node for node in before["members"] if node["region"] == "eu"]
        # A cut and the loss of a second voter would leave no majority for metadata changes.
        dead = next(node["address"] for node in local if node["id"] not in before["keepers"])
        cluster.wan.cut_off, start = "ap", time.monotonic()
        cluster.kill(dead)
        cluster.start([("eu", 4)])
        cluster.cli(f"node leave {dead} --yes")
        offers_loss = False
        while dead in (status := cluster.cli("cluster status", code=None)):
            assert time.monotonic() < start + SETTLE_SECONDS, status
            offers_loss |= "--accept-loss" in status
            time.sleep(1)
        text = f"A rebuild while another region is cut off: {time.monotonic() - start:.0f} s"
    yield Figure(
        text,
        "it finishes, and the status never offers --accept-loss",
        not offers_loss,
        is_required=True,
    )


def join(build: Build, scale: float) -> Iterator[Figure]:
    count, seconds = int(2000 * scale), []
    for regions in (REGIONS[:1], REGIONS):
        with sites(build, regions) as cluster:
            cluster.submit("eu", fill, names("k", count), VALUE, "all").result()
            crossed, start = cluster.meter(), time.monotonic()
            cluster.start([("eu", 4)])
            cluster.settle()
            seconds.append(time.monotonic() - start)
            wan = crossed()
    moved = count * VALUE * 3 / 4
    text = f"A join of {moved / 1e6:.0f} MB: {wan / 1e6:.1f} MB over the WAN"
    yield Figure(text, "less than half of the values' size", wan < moved / 2)
    text = f"It takes {seconds[1]:.1f} s, and {seconds[0]:.1f} s in a single region"
    yield Figure(text, "at most twice as long", seconds[1] <= 2 * seconds[0])


def new_region(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build, REGIONS[:1], spare=REGIONS[1:2]) as cluster:
        cluster.submit("eu", fill, names("k", int(30_000 * scale)), VALUE, "all").result()
        before, start = cluster.wan.bytes, time.monotonic()
        cluster.start([("us", 1)])
        cluster.settle()
        crossed, seconds = cluster.wan.bytes - before, time.monotonic() - start
    rate = crossed / seconds / 1e6
    text = f"The first node of a new region gets {crossed / 1e6:.0f} MB at {rate:.0f} MB/s"
    yield Figure(text, "30 MB/s", rate >= 30)


def copies(build: Build, scale: float) -> Iterator[Figure]:
    keys = names("k", int(1000 * scale))
    with sites(build) as cluster:
        crossed = cluster.meter()
        cluster.submit("eu", fill, keys, VALUE).result()
        for region in REGIONS[1:]:
            cluster.submit(region, await_keys, keys).result()
        time.sleep(TAIL_SECONDS)
        each = crossed() / len(keys)
    text = f"A put of 10 KiB: {each / 1024:.1f} KiB over the WAN"
    yield Figure(text, "one copy per remote region, with 25% for headers", each < 2.5 * VALUE)


def killed(build: Build, scale: float) -> Iterator[Figure]:
    lags = []
    with sites(build) as cluster:
        for key in names("k", max(1, int(5 * scale))):
            at = time.monotonic() + START_SECONDS
            readers = [cluster.submit(region, await_keys, [key], 0.01) for region in REGIONS[1:]]
            death = cluster.submit("eu", clients.put_and_die, key, at).exception()
            assert isinstance(death, BrokenProcessPool), death
            lags += [reader.result() - at for reader in readers]
    text = f"A put whose process is killed reaches all regions within {max(lags) * 1e3:.0f} ms"
    yield Figure(text, "a second", max(lags) < 1)


def sustain(build: Build, scale: float) -> Iterator[Figure]:
    seconds = 20 * scale
    with sites(build, round_trip=FAR) as cluster:
        count = cluster.submit("eu", clients.put_for, "k", 1 << 10, seconds).result()
        end, last = time.monotonic(), names("k", count)[-500:]
        readers = [cluster.submit(region, await_keys, last) for region in REGIONS[1:]]
        lag = max(reader.result() for reader in readers) - end
    text = f"After {count / seconds:.0f} puts a second at 200 ms, the lag is {lag:.1f} s"
    yield Figure(text, "two seconds", lag < 2)


def heal(build: Build, scale: float) -> Iterator[Figure]:
    keys = {region: names(region, int(1000 * scale)) for region in ("eu", "ap")}
    with sites(build) as cluster:
        crossed = cluster.meter()
        cluster.wan.cut_off = "ap"
        for region, written in keys.items():
            cluster.submit(region, fill, written, VALUE).result()
        cluster.submit("us", await_keys, keys["eu"]).result()
        # Long enough for the connections to time out.
        time.sleep(30)
        before, start = crossed(), time.monotonic()
        cluster.wan.cut_off = None
        lacking = {"ap": keys["eu"], "eu": keys["ap"], "us": keys["ap"]}
        readers = [cluster.submit(region, await_keys, some) for region, some in lacking.items()]
        seconds = max(reader.result() for reader in readers) - start
        time.sleep(TAIL_SECONDS)
        ratio = (crossed() - before) / (sum(map(len, lacking.values())) * VALUE)
    text = f"Healing a cut takes {seconds:.0f} s, and moves {ratio:.1f} times what is missing"
    yield Figure(text, "at most twice", ratio <= 2)


def thin(build: Build, scale: float) -> Iterator[Figure]:
    cut = 30 * scale
    with sites(build, REGIONS[:2]) as cluster:
        found = links.catch_up(cluster, cut)
    text = f"At half of 10 Mbit/s, a region catches up {found.seconds:.0f} s after a cut"
    yield Figure(text, f"twice the {cut:.0f} s that the link allows", found.seconds <= 2 * cut)
    text = f"Each byte crosses the link {found.crossings:.2f} times"
    yield Figure(text, "1.3 times", found.crossings <= 1.3)


def lossy(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build, REGIONS[:2]) as cluster:
        large, small = links.large_value(cluster, int(12e6 * scale))
    text = f"At 2% loss, a large value takes {large:.0f} s, and later small ones {small:.1f} s"
    yield Figure(text, "the small ones arrive first", small < large)


def contend(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build, round_trip=FAR) as cluster:
        cluster.cli("bucket create counters --mode strong")
        args = ("counters", time.monotonic() + START_SECONDS, 40 * scale)
        jobs = [cluster.submit(region, clients.increment, *args) for region in REGIONS]
        calls, failures = map(sum, zip(*(job.result() for job in jobs), strict=True))
    text = f"Three regions increment one key at 200 ms: {failures} of {calls} calls fail"
    yield Figure(text, "none", failures == 0)


PERFECT_LINKS = (session, rebuild, join, new_region, copies, killed, sustain, heal, contend)
MOVES = (moves.replicas, moves.home, moves.home_thin)
CASES: dict[str, Case] = {case.__name__: case for case in (*PERFECT_LINKS, thin, lossy, *MOVES)}

if __name__ == "__main__":
    run_main(partial(run_cases, CASES, __doc__))
