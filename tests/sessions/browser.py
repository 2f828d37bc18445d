"""A visitor who keeps one cookie, and the steps that the scenarios share."""

import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection
from urllib.parse import urlencode

from harness import PATIENCE

# Of a session, in seconds.
LIFETIME = 86_400
NODE = ["express", "fastify", "fastify-store"]
FRAMEWORKS = ["django", "flask", "fastapi", "starlette", *NODE, "axum"]
# These have no call for a login, so the site names its user's field.
WITH_USER_FIELDS = ("flask", "fastapi", "starlette")
LOGOUT = ("logout", None)
BUY = ("set", {"cart": ["tent"]})
ADA = {"user": "Ada"}


def logged_in(port, user="Ada"):
    browser = Browser()
    browser.visit(port, ("login", user))
    return browser


class Browser:
    def __init__(self, cookie=""):
        self.cookie = cookie
        self.cookie_expires = None
        self.last_headers = None

    def request(self, port, path, form=None):
        """Returns the status and the body. With a form it is a POST."""
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            headers = {"Cookie": self.cookie, "Content-Type": "application/json"}
            body = None if form is None else json.dumps(form)
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            self.last_headers = response.headers
            for header in response.headers.get_all("Set-Cookie", []):
                self._take(*header.split("; "))
            return response.status, response.read().decode()

    def attempt(self, port, *steps, **query):
        return self.request(port, "/?" + urlencode({"steps": json.dumps(steps), **query}))

    def visit(self, port, *steps):
        """Returns the session after the steps."""
        status, body = self.attempt(port, *steps)
        assert status == 200, body
        return json.loads(body)

    @contextmanager
    def slowly(self, port, *steps):
        """A request that loads its session before the block, and saves it afterwards."""
        with socket.create_server(("127.0.0.1", 0)) as gate, ThreadPoolExecutor() as pool:
            gate.settimeout(PATIENCE)
            slow = pool.submit(self.attempt, port, *steps, ("wait", gate.getsockname()[1]))
            with gate.accept()[0]:
                yield slow
            slow.result()

    @contextmanager
    def hastily(self, port, *steps):
        """The block runs once the response's headers have arrived, as after a redirect."""
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            path = "/?" + urlencode({"steps": json.dumps(steps)})
            connection.request("GET", path, headers={"Cookie": self.cookie})
            response = connection.getresponse()
            for header in response.headers.get_all("Set-Cookie", []):
                self._take(*header.split("; "))
            yield
            response.read()

    def _take(self, cookie, *attributes):
        named = {name.lower(): value for name, _, value in (a.partition("=") for a in attributes)}
        if "max-age" in named:
            self.cookie_expires = time.time() + int(named["max-age"])
        elif "expires" in named:
            self.cookie_expires = parsedate_to_datetime(named["expires"]).timestamp()
        self.cookie = cookie if self.cookie_expires > time.time() else ""
