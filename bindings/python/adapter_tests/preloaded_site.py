"""The example site, after its adapters were used in Gunicorn's master process."""

from django.core.cache import cache
from sessions import application, limiter

__all__ = ["application"]

cache.set("preloaded", True)
assert limiter.storage.check()
