"""A Django site that keeps its sessions, a cache and a rate limit in Annulet.

    pip install django limits gunicorn
    annulet dev &
    annulet bucket create cache --cache 1GiB --grace 30s
    annulet bucket create web --mode strong --grace 10m
    gunicorn --preload --workers 4 --pythonpath examples/python sessions:application
    curl -c jar -d name=Ada http://127.0.0.1:8000/login
    curl -b jar http://127.0.0.1:8000/
    curl -b jar http://127.0.0.1:8000/search
    curl http://127.0.0.1:8000/news
    curl http://127.0.0.1:8000/lottery

The cache evicts entries when it is full, so the sessions and the counters have their own bucket.
All workers share the sessions and the counters, and both survive the loss of one server.
While the whole cluster is down, pages that need a session answer 503, the others keep working, and
no one is logged out.
A real site would also check passwords, enable CSRF protection and use HTTPS.
"""

from __future__ import annotations

import os
import secrets
import time

import annulet
from annulet.limits import AnnuletStorage
from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from django.views.decorators.cache import cache_page
from django.views.decorators.http import require_POST
from limits import parse
from limits.strategies import FixedWindowRateLimiter

# These URLs name only the bucket. The seeds and certificates come from ANNULET_* variables or from
# `.annulet/profile.toml`.
CACHE_URL = os.environ.get("CACHE_URL", "annulet:///cache")
WEB_URL = os.environ.get("WEB_URL", "annulet:///web")
SEARCHES = parse(os.environ.get("SEARCH_LIMIT", "10/minute"))

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "annulet.django.AnnuletCache",
            "LOCATION": CACHE_URL,
            # A failed cache call is a miss.
            "OPTIONS": {"IGNORE_EXCEPTIONS": True},
        },
        "sessions": {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": WEB_URL},
    },
    SESSION_CACHE_ALIAS="sessions",
    SESSION_ENGINE="annulet.django_sessions",
    SESSION_COOKIE_AGE=1800,
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        f"{__name__}.Outages",
    ],
    ALLOWED_HOSTS=["127.0.0.1", "localhost"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.environ.get("SECRET_KEY") or secrets.token_urlsafe(),
)
limiter = FixedWindowRateLimiter(AnnuletStorage(WEB_URL))


def text(body: str, status: int = 200) -> HttpResponse:
    return HttpResponse(body, status=status, content_type="text/plain; charset=utf-8")


class Outages(MiddlewareMixin):
    def process_exception(
        self, request: HttpRequest, error: Exception
    ) -> HttpResponse | None:
        if isinstance(
            error, annulet.Unavailable | annulet.Timeout | annulet.Overloaded
        ):
            return text("try again later", 503)
        return None


@require_POST
def login(request: HttpRequest) -> HttpResponse:
    name = request.POST.get("name", "")
    if not 1 <= len(name) <= 100:
        return text("give a name of 1 to 100 characters", 400)
    # A new session ID, in case someone else knows the old one.
    request.session.flush()
    request.session["name"] = name
    return text("welcome")


@require_POST
def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return text("goodbye")


def home(request: HttpRequest) -> HttpResponse:
    if "name" not in request.session:
        return text("log in first", 401)
    return text(f"hello {request.session['name']}")


def search(request: HttpRequest) -> HttpResponse:
    if "name" not in request.session:
        return text("log in first", 401)
    if not limiter.hit(SEARCHES, "search", request.session["name"]):
        return text("too many searches", 429)
    return text("no results")


def news(request: HttpRequest) -> HttpResponse:
    return text(f"no news as of {cache.get_or_set('news', time.ctime, 60)}")


@cache_page(600)
def lottery(request: HttpRequest) -> HttpResponse:
    return text(f"the winning ticket is {secrets.token_hex(8)}")


def about(request: HttpRequest) -> HttpResponse:
    return text("this page needs no store")


urlpatterns = [
    path("", home),
    path("login", login),
    path("logout", logout),
    path("search", search),
    path("news", news),
    path("lottery", lottery),
    path("about", about),
]
application = get_wsgi_application()
