"""The site of the scenarios in each Python framework: sites.py FRAMEWORK URL LIFETIME INTERVAL.

`/?steps=JSON` runs steps on the session and returns it, and `/about` does not use it.
With `&cache=TEXT`, the response has that text in `Cache-Control` and in the headers of CDNs.
The variable COOKIE names the cookie, and APPROXIMATE allows an lww bucket.
With USUAL, the site has the framework's usual store, and renews an ID wherever Annulet does.
`bindings/node/test/adapters/scenario-site.mjs` is the same site for Node.
"""

import asyncio
import json
import math
import os
import socket
import sys

FRAMEWORK, URL = sys.argv[1:3]
LIFETIME, INTERVAL = map(float, sys.argv[3:])
FIELDS = ("user", "cart", "account", "seen", "flashes", "tab0", "tab1", "tab2")
COOKIE = os.environ.get("COOKIE")
IS_USUAL = "USUAL" in os.environ
OPTIONS = {"approximate": True} if "APPROXIMATE" in os.environ else {}


def run(session, steps, renew_id, end):
    user = session.get("user")
    steps = json.loads(steps)
    for step, argument in steps:
        if step == "set":
            session.update(argument)
        elif step == "login":
            session["user"] = argument
        elif step == "remove":
            session.pop(argument, None)
        elif step == "count":
            session[argument] = session.get(argument, 0) + 1
        elif step == "flash":
            session["flashes"] = [*session.get("flashes", []), argument]
        elif step == "pad":
            session["rows"] = os.urandom(argument // 2).hex()
        elif step == "odd":
            session["odd"] = {"nan": math.nan, "other": "\ud800"}[argument]
        elif step == "replace":
            end(argument)
        elif step == "logout":
            end()
        elif step == "wait":
            with socket.create_connection(("127.0.0.1", argument)) as gate:
                gate.recv(1)
    names = {step for step, _ in steps}
    if FRAMEWORK == "django":
        must_renew = "login" in names
    else:
        must_renew = IS_USUAL and (session.get("user") != user or "logout" in names)
    if must_renew or "regenerate" in names:
        renew_id()
    return {field: session[field] for field in FIELDS if field in session}


def caching(query):
    names = ("Cache-Control", "CDN-Cache-Control", "Surrogate-Control")
    return dict.fromkeys(names, query["cache"]) if "cache" in query else {}


def django_site():
    from django.conf import settings
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.http import JsonResponse
    from django.urls import path

    def page(request):
        session = request.session
        return JsonResponse(run(session, request.GET["steps"], session.cycle_key, session.flush))

    cache = {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": URL, "OPTIONS": OPTIONS}
    settings.configure(
        ALLOWED_HOSTS=["*"],
        CACHES={"default": cache},
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=(path("", page), path("about", lambda _: JsonResponse({}))),
        SECRET_KEY="test",
        SESSION_COOKIE_AGE=int(LIFETIME),
        SESSION_COOKIE_NAME=COOKIE or "sessionid",
        SESSION_ENGINE="annulet.django_sessions",
    )
    if not IS_USUAL:
        return get_wsgi_application()
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["USUAL"]}
    settings.DATABASES = {"default": database}
    settings.INSTALLED_APPS = ["django.contrib.sessions"]
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
    application = get_wsgi_application()
    call_command("migrate", verbosity=0)
    return application


def flask_site():
    import flask_session
    from annulet.cachelib import AnnuletCache
    from annulet.flask_session import Session
    from cachelib import SimpleCache
    from flask import Flask, request, session

    app = Flask("site")
    app.config.update(
        PERMANENT_SESSION_LIFETIME=int(LIFETIME),
        SESSION_CACHELIB=SimpleCache() if IS_USUAL else AnnuletCache(URL, **OPTIONS),
        SESSION_COOKIE_NAME=COOKIE or "session",
        SESSION_RENEW_EVERY=INTERVAL,
        SESSION_TYPE="cachelib",
        SESSION_USER_FIELDS=["user"],
    )
    (flask_session.Session if IS_USUAL else Session)(app)
    app.add_url_rule("/about", "about", dict)

    @app.get("/")
    def page():
        regenerate = app.session_interface.regenerate
        shown = run(session, request.args["steps"], lambda: regenerate(session), session.clear)
        return shown, caching(request.args)

    return app


def asgi_site():
    import starsessions
    from annulet.starlette import SessionMiddleware
    from fastapi import FastAPI, Request
    from starlette.applications import Starlette
    from starlette.responses import JSONResponse

    async def page(request: Request):
        def end(replacement=None):
            return session.clear() if replacement is None else request.scope.update(replacement)

        def renew_id():
            if not IS_USUAL:
                return session.regenerate()
            # starsessions would keep the old record.
            store.data.pop(starsessions.get_session_id(request), None)
            return starsessions.regenerate_session_id(request)

        session, query = request.session, request.query_params
        shown = await asyncio.to_thread(run, session, query["steps"], renew_id, end)
        return JSONResponse(shown, headers=caching(query))

    app = FastAPI() if FRAMEWORK == "fastapi" else Starlette()
    name = COOKIE or "session"
    if IS_USUAL:
        options = {"lifetime": int(LIFETIME), "cookie_name": name, "cookie_https_only": False}
        store = starsessions.InMemoryStore()
        app.add_middleware(starsessions.SessionAutoloadMiddleware)
        app.add_middleware(starsessions.SessionMiddleware, store=store, **options)
    else:
        options = {"ttl": LIFETIME, "renew_every": INTERVAL, "session_cookie": name}
        app.add_middleware(SessionMiddleware, url=URL, user_fields=["user"], **options, **OPTIONS)
    getattr(app, "add_api_route", app.router.add_route)("/", page)
    app.router.add_route("/about", lambda _: JSONResponse({}))
    return app


listener = socket.create_server(("127.0.0.1", 0))
print(json.dumps({"port": listener.getsockname()[1]}), flush=True)
if site := {"django": django_site, "flask": flask_site}.get(FRAMEWORK):
    from werkzeug.serving import make_server

    make_server("127.0.0.1", 0, site(), threaded=True, fd=listener.fileno()).serve_forever()
else:
    import uvicorn

    uvicorn.Server(uvicorn.Config(asgi_site(), access_log=False)).run([listener])
