"""The site that `django_requests.py` measures. `SITE_SETTINGS` holds its settings as JSON."""

from __future__ import annotations

import json
import os

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

FRAGMENTS = ("menu", "footer")


def login(request: HttpRequest) -> HttpResponse:
    cache.set_many(dict.fromkeys(FRAGMENTS, "x" * 1000), timeout=None)
    request.session.update({"user": "x" * 100, "changes": 0})
    return HttpResponse()


def view(request: HttpRequest) -> HttpResponse:
    # A lost session or a cache miss raises, so it cannot pass for a fast request.
    return HttpResponse("".join([request.session["user"], *map(cache.get, FRAGMENTS)]))


def change(request: HttpRequest) -> HttpResponse:
    request.session["changes"] += 1
    return view(request)


settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    # Errors then go to stderr.
    LOGGING_CONFIG=None,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.urandom(32).hex(),
    SESSION_CACHE_ALIAS="sessions",
    **json.loads(os.environ["SITE_SETTINGS"]),
)
urlpatterns = [path(page.__name__, page) for page in (login, view, change)]
application = get_wsgi_application()
