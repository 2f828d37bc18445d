"""A worker of test_libraries.py: NAME HOST PORT ATTEMPTS LIMIT."""

import sys
import time

import django
import flask
import flask_limiter
import redis
from django.conf import settings

name, host, port, attempts, limit = sys.argv[1:]
url = f"redis://{host}:{port}"
settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}}
)
django.setup()

from django.core.cache import cache  # noqa: E402
from django.test import RequestFactory  # noqa: E402
from django_ratelimit.core import is_ratelimited  # noqa: E402

client = redis.Redis.from_url(url)
app = flask.Flask(__name__)
flask_limiter.Limiter(lambda: "user", app=app, storage_uri=url, default_limits=[f"{limit}/day"])
app.route("/")(lambda: "")


def increment_under(lock):
    with lock:
        count = int(client.get("count") or 0) + 1
        client.set("count", count)
    return count


def django_ratelimit():
    # Its windows are aligned with the clock, so a long one is unlikely to end during the test.
    request, rate = RequestFactory().get("/"), f"{limit}/10000d"
    return not is_ratelimited(request, "login", key="ip", rate=rate, increment=True)


def django_incr():
    cache.add("count", 0, 3600)
    return cache.incr("count")


attempt = {
    "django-ratelimit": django_ratelimit,
    "django-redis-incr": django_incr,
    "django-redis-lock": lambda: increment_under(cache.lock("lock", 3600, sleep=0.01)),
    "flask-limiter": lambda: {200: 1, 429: 0}[app.test_client().get("/").status_code],
    "redis-py-lock": lambda: increment_under(client.lock("lock", 3600, sleep=0.01)),
}[name]
for _ in range(int(attempts)):
    print(int(attempt()), flush=True)
    # Spreads the attempts over the time in which the node is killed.
    time.sleep(0.02)
