"""Flask-SocketIO, Flask-Login and Authlib, on Annulet and on Flask-Session's own class."""

import queue
import sys
from pathlib import Path

import pytest
import requests
import socketio

from harness import PATIENCE, Build, await_output, running


@pytest.fixture(scope="module", params=["annulet", "usual"])
def base(request, cluster, tmp_path_factory):
    command = [sys.executable, str(Path(__file__).with_name("extensions_site.py")), request.param]
    log = tmp_path_factory.mktemp("extensions") / "site"
    with running(command, log, Build.current().env(cluster.profile)) as process:
        yield f"http://127.0.0.1:{await_output(process, log, 'port')[0]['port']}"


@pytest.fixture
def browser():
    with requests.Session() as session:
        session.trust_env = False
        yield session


def shown(base, cookies):
    with requests.Session() as other:
        other.trust_env = False
        return other.get(f"{base}/page", cookies=cookies).json()


def test_a_socket_and_the_pages_share_their_session(base, browser):
    browser.get(f"{base}/login")
    socket, replies = socketio.Client(http_session=browser), queue.Queue()

    def send(room=None):
        socket.emit("join", room, callback=replies.put)
        return replies.get(timeout=PATIENCE)

    socket.connect(base, transports=["polling"], wait_timeout=PATIENCE)
    try:
        lobby = {"user": "ada", "room": "lobby"}
        assert send("lobby") == send() == browser.get(f"{base}/page").json() == lobby
        for path in ("flash", "page") * 40:
            browser.get(f"{base}/{path}")
        assert send() == lobby
        browser.get(f"{base}/logout")
        assert send()["user"] is None
    finally:
        socket.disconnect()


def test_three_tabs_each_finish_a_login_with_authlib(base, browser):
    browser.get(f"{base}/flash")
    before = browser.cookies.get_dict()
    # The browser sends all three before it has a response.
    headers = {"Cookie": f"session={before['session']}"}
    starts = [browser.get(f"{base}/oauth", headers=headers, allow_redirects=False) for _ in "abc"]
    for tab in (1, 0, 2):
        assert browser.get(starts[tab].headers["Location"]).json()["user"] == "ada"
    assert shown(base, before)["user"] is None
