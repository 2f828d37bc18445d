"""Behavior specific to the blocking client."""

from __future__ import annotations

import sys
import threading
from typing import Any

import annulet.sync
import pytest
from servers import send


def test_threads_may_share_a_scan(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        bucket = client.bucket("plain")
        bucket.multi_put((f"scanned/{number}", b"v") for number in range(300))
        scan = bucket.scan(page_entries=16)
        found: list[bytes] = []
        failed: list[BaseException] = []

        def work() -> None:
            try:
                found.extend(scan)
            except BaseException as error:
                failed.append(error)

        threads = [threading.Thread(target=work) for _ in range(4)]
        interval = sys.getswitchinterval()
        # Force a thread switch at every opportunity.
        sys.setswitchinterval(1e-6)
        try:
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        finally:
            sys.setswitchinterval(interval)
        assert not failed
        # Other tests have keys there, too.
        ours = sorted(key for key in found if key.startswith(b"scanned/"))
        assert ours == sorted(f"scanned/{number}".encode() for number in range(300))


def test_other_threads_go_on_while_a_call_waits(testbed: dict[str, Any]) -> None:
    process = testbed["servers"]["lonely"]
    found: list[bytes] = []
    with annulet.sync.connect(profile=testbed["profiles"]["lonely"]) as client:
        bucket = client.bucket("single")
        bucket.put("waited for", b"v")

        def wait() -> None:
            entry = bucket.get("waited for", timeout=20)
            assert entry is not None
            found.append(entry.value)

        waiting = threading.Thread(target=wait)
        interval = sys.getswitchinterval()
        send(process, "STOP")
        try:
            # Disable preemption, so that this thread resumes only if the call releases the GIL.
            sys.setswitchinterval(60)
            waiting.start()
        finally:
            sys.setswitchinterval(interval)
            send(process, "CONT")
        waiting.join()
    assert found == [b"v"]


def test_a_scan_is_over_with_its_last_key(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        client.create_bucket("python-ended")
        bucket = client.bucket("python-ended")
        bucket.multi_put({"a": b"v", "b": b"v"})
        scan = bucket.scan()
        assert sorted([next(scan), next(scan)]) == [b"a", b"b"]
        assert scan.cursor is None
        assert scan.is_over
        client.delete_bucket("python-ended")


def test_an_update_whose_client_is_closed_meanwhile_changes_nothing(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        closed = annulet.sync.connect(profile=profile)

        def change(value: bytes | None) -> bytes:
            closed.close()
            return b"late"

        with pytest.raises(annulet.Closed) as raised:
            closed.bucket("strong").update("closed meanwhile", change)
        assert raised.value.outcome == "not_applied"
        assert not client.bucket("strong").exists("closed meanwhile")
