"""Blocking calls cooperate with gevent. Patching is permanent, so each test has a process."""

from __future__ import annotations

from typing import Any

from test_processes import run


def test_other_greenlets_run_while_a_call_waits(testbed: dict[str, Any]) -> None:
    # Only another greenlet resumes the server, so a call that blocks the thread times out.
    script = f"""
        import annulet.sync
        # Gunicorn patches after it has preloaded the application.
        from gevent import monkey; monkey.patch_all()
        import gevent
        from annulet.cachelib import AnnuletCache
        from servers import send

        server = {testbed["servers"]["lonely"]}
        client = annulet.sync.connect(timeout=20)
        bucket, strong = client.bucket("single"), client.bucket("register")
        cache = AnnuletCache("annulet:///single", timeout=20)
        bucket.put("gevent", "v")
        cache.set("gevent", "v")
        calls = [
            lambda: bucket.get("gevent").text() == "v",
            lambda: list(bucket.scan(prefix="gevent")) == [b"gevent"],
            lambda: strong.update("gevent", lambda old: "v") is not None,
            lambda: annulet.sync.connect(connect_timeout=20) is not None,
            lambda: cache.get("gevent") == "v",
        ]
        send(server, "STOP")
        try:
            waiting = [gevent.spawn(call) for call in calls]
            gevent.idle()
            assert not any(greenlet.ready() for greenlet in waiting)
            with gevent.Timeout(0.01, False):
                bucket.get("gevent")
                raise AssertionError("the server is stopped")
        finally:
            send(server, "CONT")
        print([greenlet.get() for greenlet in waiting])
        assert bucket.get("gevent").text() == "v"
        # Nothing keeps the hub alive.
        assert gevent.wait()
    """
    assert run(script, testbed["profiles"]["lonely"]) == f"{[True] * 5}\n"


def test_calls_work_in_many_greenlets_in_threads_in_the_hub_and_after_a_fork(profile: str) -> None:
    script = """
        from gevent import monkey; monkey.patch_all()
        import annulet.sync, gevent, os

        def count(times):
            with annulet.sync.connect(timeout=30) as client:
                bucket = client.bucket("strong")
                calls = [gevent.spawn(bucket.increment, "greenlets", 1) for _ in range(times)]
                return sorted(call.get() for call in calls)

        assert count(500) == list(range(1, 501))
        assert gevent.get_hub().threadpool.apply(count, (1,)) == [501]
        bucket, counts = annulet.sync.connect(timeout=30).bucket("strong"), []
        gevent.get_hub().loop.run_callback(lambda: counts.append(bucket.increment("greenlets", 1)))
        gevent.idle()
        assert counts == [502]
        if (child := os.fork()) == 0:
            os._exit(count(1) != [503])
        assert os.waitpid(child, 0)[1] == 0
        print(bucket.increment("greenlets", 1))
    """
    assert run(script, profile) == "504\n"
