"""Keeps a session's cookie out of shared caches, some of which pass it on to other visitors."""

from __future__ import annotations

import re
from typing import Any

_SHARED = re.compile(r"(?i)(public|private)$|s-maxage")
# The headers that CDNs and proxies prefer to `Cache-Control`, such as `CDN-Cache-Control`.
_PREFERRED = re.compile(r"(?i).+-cache-control|surrogate-control|edge-control|x-accel-expires")


def make_private(headers: Any) -> None:
    """Takes the headers of a Starlette or Flask response that sets the cookie."""
    parts = map(str.strip, ",".join(headers.getlist("Cache-Control")).split(","))
    kept = [part for part in parts if part and not _SHARED.match(part)]
    headers["Cache-Control"] = ", ".join(["private", *kept])
    for name in set(filter(_PREFERRED.fullmatch, headers.keys())):
        del headers[name]
