"""A Flask site with a socket, Flask-Login and an OAuth provider: extensions_site.py STORE."""

import json
import socket
import sys
from urllib.parse import urlencode

import flask_login
import flask_session
from annulet.cachelib import AnnuletCache
from annulet.flask_session import Session
from authlib.integrations.flask_client import OAuth
from cachelib import SimpleCache
from flask import Flask, flash, get_flashed_messages, redirect, request, session
from flask_socketio import SocketIO
from werkzeug.serving import make_server

IS_USUAL = sys.argv[1] == "usual"
listener = socket.create_server(("127.0.0.1", 0))
BASE = f"http://127.0.0.1:{listener.getsockname()[1]}"

app = Flask("site")
cache = SimpleCache() if IS_USUAL else AnnuletCache("annulet:///web?timeout_ms=30000")
app.config.update(SECRET_KEY="test", SESSION_TYPE="cachelib", SESSION_CACHELIB=cache)
(flask_session.Session if IS_USUAL else Session)(app)
sockets = SocketIO(app, manage_session=False, async_mode="threading")
provider = OAuth(app).register(
    "provider",
    client_id="site",
    client_secret="secret",
    authorize_url=f"{BASE}/authorize",
    access_token_url=f"{BASE}/token",
    client_kwargs={"trust_env": False},
)


class User(flask_login.UserMixin):
    id = "ada"


flask_login.LoginManager(app).user_loader(lambda _: User())


def change_user(change):
    before = session.get("_user_id")
    change()
    if IS_USUAL and session.get("_user_id") != before:
        app.session_interface.regenerate(session)
    return page()


@app.get("/page")
def page():
    get_flashed_messages()
    return {"user": flask_login.current_user.get_id(), "room": session.get("room")}


@app.get("/flash")
def add_flash():
    flash("saved")
    return ""


@app.get("/login")
def log_in():
    return change_user(lambda: flask_login.login_user(User()))


@app.get("/logout")
def log_out():
    return change_user(flask_login.logout_user)


@sockets.on("join")
def join(room=None):
    if room:
        session["room"] = room
    return page()


@app.get("/oauth")
def start_oauth():
    return provider.authorize_redirect(f"{BASE}/callback")


@app.get("/callback")
def finish_oauth():
    session["token"] = provider.authorize_access_token()["access_token"]
    return log_in()


@app.get("/authorize")
def authorize():
    state = request.args["state"]
    return redirect(f"{BASE}/callback?" + urlencode({"code": state, "state": state}))


@app.post("/token")
def token():
    return {"access_token": request.form["code"], "token_type": "Bearer"}


print(json.dumps({"port": listener.getsockname()[1]}), flush=True)
make_server("127.0.0.1", 0, app, threaded=True, fd=listener.fileno()).serve_forever()
