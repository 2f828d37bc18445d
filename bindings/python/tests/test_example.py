"""The example site and the README's examples work.

`adapter_tests` runs the site under Gunicorn, and the manual's framework examples.
`test_testing` runs its testing examples.
"""

from __future__ import annotations

import re
from pathlib import Path
from textwrap import indent

from test_processes import run

EXAMPLES = Path(__file__).parents[3] / "examples" / "python"
README = Path(__file__).parents[1] / "README.md"
# The context of the README's fragments, which are not whole programs.
CONNECTED = """
import asyncio, annulet

async def main():
    async with annulet.connect() as client:
{parts}
asyncio.run(main())
"""


def test_the_example_site_keeps_sessions_and_limits_searches(profile: str) -> None:
    script = f"""
        import os, sys
        os.environ.update(CACHE_URL="annulet:///plain", WEB_URL="annulet:///strong")
        os.environ.update(SEARCH_LIMIT="2/hour")
        sys.path.insert(0, {str(EXAMPLES)!r})
        import sessions
        from django.test import Client

        browser = Client(headers={{"host": "localhost"}})
        assert browser.get("/").status_code == 401
        assert browser.get("/news").status_code == browser.get("/about").status_code == 200
        assert browser.get("/lottery").content == browser.get("/lottery").content
        assert browser.post("/login").status_code == 400
        assert browser.post("/login", {{"name": "<b>Ada"}}).status_code == 200
        home = browser.get("/")
        assert home.content == b"hello <b>Ada" and home["Content-Type"].startswith("text/plain")
        print([browser.get("/search").status_code for _ in range(3)])
        cookie = browser.cookies["sessionid"].value
        assert browser.post("/logout").status_code == 200
        browser.cookies["sessionid"] = cookie
        assert browser.get("/").status_code == 401
    """
    assert run(script, profile) == "[200, 200, 429]\n"


def test_what_the_readme_shows_runs(profile: str) -> None:
    text = re.sub(r"(?s)\n## Testing\n.*?(?=\n## )", "", README.read_text())
    shown = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    programs = [part for part in shown if part.startswith("import ")]
    parts = [part for part in shown if not part.startswith("import ")]
    assert programs and parts
    for program in (*programs, CONNECTED.format(parts=indent("".join(parts), " " * 8))):
        run(program, profile)
