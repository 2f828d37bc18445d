"""Keeps a session's cookie out of shared caches, some of which pass it on to other visitors."""

from __future__ import annotations

import re

_PRIVATE = re.compile(r"(?i)(^|,)\s*(private|no-store)\s*(,|$)")
_SHARED = re.compile(r"(?i)\s*(public\s*$|s-maxage)")
_CACHEABLE = re.compile(r'(?i)(^|,)\s*(public|(s-maxage|max-age)="?0*[1-9])')


def is_public(cache_control: str) -> bool:
    """Whether this header lets a shared cache reuse its response."""
    return not _PRIVATE.search(cache_control) and bool(_CACHEABLE.search(cache_control))


def made_private(cache_control: str) -> str:
    if _PRIVATE.search(cache_control):
        return cache_control
    kept = (part.strip() for part in cache_control.split(",") if not _SHARED.match(part))
    return ", ".join(["private", *filter(None, kept)])
