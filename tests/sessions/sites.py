"""The site of the scenarios in each Python framework: sites.py FRAMEWORK URL LIFETIME INTERVAL.

`/?steps=JSON` runs steps on the session and returns it, and `/about` does not use it.
With `&cache=TEXT`, the response has that text in `Cache-Control` and in the headers of CDNs.
The variable COOKIE names the cookie, and APPROXIMATE allows an lww bucket.
`bindings/node/test/adapters/scenario-site.mjs` is the same site for Node.
"""

import asyncio
import json
import os
import socket
import sys

FRAMEWORK, URL = sys.argv[1:3]
LIFETIME, INTERVAL = map(float, sys.argv[3:])
FIELDS = ("user", "cart", "account", "seen")
COOKIE = os.environ.get("COOKIE")
OPTIONS = {"approximate": True} if "APPROXIMATE" in os.environ else {}


def run(session, steps, renew_id, end):
    session.get("user")
    for step, argument in json.loads(steps):
        if step == "set":
            session.update(argument)
        elif step == "login":
            session["user"] = argument
            renew_id()
        elif step == "remove":
            del session[argument]
        elif step == "replace":
            end(argument)
        elif step == "logout":
            end()
        else:
            with socket.create_connection(("127.0.0.1", argument)) as gate:
                gate.recv(1)
    return {field: session[field] for field in FIELDS if field in session}


def caching(query):
    names = ("Cache-Control", "CDN-Cache-Control", "Surrogate-Control")
    return dict.fromkeys(names, query["cache"]) if "cache" in query else {}


def django_site():
    from django.conf import settings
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
    return get_wsgi_application()


def flask_site():
    from annulet.cachelib import AnnuletCache
    from annulet.flask_session import Session
    from flask import Flask, request, session

    app = Flask("site")
    app.config.update(
        PERMANENT_SESSION_LIFETIME=int(LIFETIME),
        SESSION_CACHELIB=AnnuletCache(URL, **OPTIONS),
        SESSION_COOKIE_NAME=COOKIE or "session",
        SESSION_RENEW_EVERY=INTERVAL,
    )
    Session(app)
    app.add_url_rule("/about", "about", dict)

    @app.get("/")
    def page():
        regenerate = app.session_interface.regenerate
        shown = run(session, request.args["steps"], lambda: regenerate(session), session.clear)
        return shown, caching(request.args)

    return app


def asgi_site():
    from annulet.starlette import SessionMiddleware
    from fastapi import FastAPI, Request
    from starlette.applications import Starlette
    from starlette.responses import JSONResponse

    async def page(request: Request):
        def end(replacement=None):
            return session.clear() if replacement is None else request.scope.update(replacement)

        session, query = request.session, request.query_params
        shown = await asyncio.to_thread(run, session, query["steps"], list, end)
        return JSONResponse(shown, headers=caching(query))

    app = FastAPI() if FRAMEWORK == "fastapi" else Starlette()
    options = {"ttl": LIFETIME, "renew_every": INTERVAL, "session_cookie": COOKIE or "session"}
    app.add_middleware(SessionMiddleware, url=URL, **options, **OPTIONS)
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
