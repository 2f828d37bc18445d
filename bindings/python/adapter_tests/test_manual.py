"""The framework examples of the manual, each followed by a check."""

from __future__ import annotations

import re
import sys
from textwrap import dedent

import annulet.sync
import pytest
from harness import ROOT, execute

PAGE = (ROOT / "docs/python-frameworks.md").read_text()
EXAMPLES = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
APP = "import flask\napp = flask.Flask('example')\n"

# A word of the example, the buckets that it uses, the start of its keys, and the check.
CHECKS = {
    "CACHES": (
        ["cache", "web"],
        "django/",
        """
        from django.conf import settings
        settings.configure(CACHES=CACHES, SESSION_ENGINE=SESSION_ENGINE, SECRET_KEY="test")
        settings.SESSION_CACHE_ALIAS = SESSION_CACHE_ALIAS
        from django.core.cache import cache
        assert [cache.get_or_set("news", n) for n in (1, 2)] == [1, 1]
        from importlib import import_module
        SessionStore = import_module(SESSION_ENGINE).SessionStore
        session = SessionStore()
        session["name"] = "Ada"
        session.save()
        assert SessionStore(session.session_key)["name"] == "Ada"
        """,
    ),
    "FastAPI": (
        ["web"],
        "starlette-session/",
        """
        from test_starlette import get
        replies = [get(app, "/login", method="POST") for _ in range(11)]
        assert [status for status, _, _ in replies] == [200] * 10 + [429]
        """,
    ),
    "flask_caching": (
        ["cache"],
        "cachelib/pages/",
        """
        calls = []
        @cache.memoize()
        def double(n):
            calls.append(n)
            return 2 * n
        with app.app_context():
            assert [double(2), double(2), calls] == [4, 4, [2]]
            cache.delete_memoized(double)
            assert [double(2), calls] == [4, [2, 2]]
        """,
    ),
    "flask_session": (
        ["web"],
        "cachelib/",
        """
        @app.get("/")
        def visits():
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return str(flask.session["visits"])
        browser = app.test_client()
        assert [browser.get("/").text for _ in range(2)] == ["1", "2"]
        """,
    ),
    "flask_limiter": (
        ["web"],
        "limits/",
        """
        @app.get("/")
        @limiter.limit("2/hour")
        def home():
            return "ok"
        assert [app.test_client().get("/").status_code for _ in range(3)] == [200, 200, 429]
        long_key = {"REMOTE_ADDR": "x" * 5000}
        assert app.test_client().get("/", environ_base=long_key).status_code == 200
        """,
    ),
}


@pytest.mark.parametrize("word", CHECKS)
def test_the_example_stores_its_data_in_annulet(word: str) -> None:
    assert len(EXAMPLES) == len(CHECKS)
    (example,) = (example for example in EXAMPLES if word in example)
    buckets, prefix, check = CHECKS[word]
    with annulet.sync.connect(timeout=30) as client:
        for name in buckets:
            client.bucket(name).clear()
        execute([sys.executable, "-c", APP + example + dedent(check)])
        assert all(list(client.bucket(name).scan(prefix=prefix)) for name in buckets)
