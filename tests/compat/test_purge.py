"""The release's clients, and the tokens that they made, keep working after a purge."""

from __future__ import annotations

import sys

import pytest

from harness import NODES, PURGED, Cluster, await_output, lay_out, running, wait_for

pytestmark = pytest.mark.long

MODES = ["lww", "siblings", "strong"]
# Writes and deletes, waits for the file that announces the purge, and then uses what it kept.
OLD_CLIENT = """
import pathlib, sys, time
from annulet import sync

profile, purged = sys.argv[1:]
modes = ["lww", "siblings", "strong"]
with sync.connect(profile=profile, timeout=60) as client:
    session = client.session()
    for mode in modes:
        session.bucket(mode).put("live", b"live")
        session.bucket(mode).put("seen", b"old")
        session.bucket(mode).put("deleted", b"old")
        session.bucket(mode).delete("deleted")
    context = client.bucket("siblings").get("seen").context
    version = client.bucket("strong").get("seen").version
    token = session.to_bytes()
    for mode in modes:
        client.bucket(mode).delete("seen")
    print('"written"', flush=True)
    while not pathlib.Path(purged).exists():
        time.sleep(0.05)

    with sync.connect(profile=profile, timeout=60) as other:
        for reader in [session, other.session_from(token), other]:
            for mode in modes:
                assert reader.bucket(mode).get("live").value == b"live", mode
                assert reader.bucket(mode).get("seen") is None, mode
                assert reader.bucket(mode).get("deleted") is None, mode
        for mode in modes:
            assert list(other.bucket(mode).scan()) == [b"live"], mode
            assert list(session.bucket(mode).scan()) == [b"live"], mode
    for mode in modes:
        session.bucket(mode).put("deleted", b"new")
        assert client.bucket(mode).get("deleted").value == b"new", mode
    client.bucket("siblings").put("seen", b"new", context=context)
    assert list(client.bucket("siblings").get("seen").siblings) == [b"new"]
    assert client.bucket("strong").put_if_absent("seen", b"new").version > version
    assert client.bucket("lww").touch("live", ttl=60)
    long_ago = "00112233445566778899aabbccddeeff-2-18bcfe56800-1"
    assert client.bucket("strong").resolve("deleted", long_ago) == ("forgotten", None)
"""


def test_an_old_client_works_after_a_purge(current, released, tmp_path):
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode, "--grace", "10s")
        log, signal = tmp_path / "client", tmp_path / "purged"
        command = [sys.executable, "-c", OLD_CLIENT, str(cluster.profile), str(signal)]
        with running(command, log, released.env()) as client:
            await_output(client, log, '"written"')
            dead = 2 * len(MODES)
            wait_for("the purge", lambda: all(cluster.metric(n, PURGED) >= dead for n in NODES))
            signal.touch()
            assert client.wait(120) == 0, log.with_suffix(".err").read_text()
