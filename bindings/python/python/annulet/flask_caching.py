"""A Flask-Caching backend.

    app.config["CACHE_TYPE"] = "annulet.flask_caching.AnnuletCache"
    app.config["CACHE_OPTIONS"] = {"url": "annulet:///cache"}

This is a separate module because Flask-Caching passes no application settings to a backend whose
import path contains "cachelib".
"""

from __future__ import annotations

from typing import Any

from flask import Flask
from flask_caching.backends.base import BaseCache

from . import cachelib

__all__ = ["AnnuletCache"]


class AnnuletCache(cachelib.AnnuletCache, BaseCache):
    """The cachelib cache, with `CACHE_KEY_PREFIX` as the default of `key_prefix`."""

    @classmethod
    def factory(
        cls, app: Flask, config: dict[str, Any], args: list[Any], kwargs: dict[str, Any]
    ) -> AnnuletCache:
        options: dict[str, Any] = {"key_prefix": config.get("CACHE_KEY_PREFIX"), **kwargs}
        return cls(*args, **options)
