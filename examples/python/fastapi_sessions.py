"""A FastAPI site that keeps its logins, a rate limit and a cache in Annulet.

    pip install fastapi uvicorn
    annulet dev &
    annulet bucket create web --mode strong --grace 10m
    annulet bucket create cache --cache 1GiB
    uvicorn --workers 4 --app-dir examples/python fastapi_sessions:app
    curl -c jar --json '{"name": "Ada"}' http://127.0.0.1:8000/login
    curl -b jar http://127.0.0.1:8000/
    curl http://127.0.0.1:8000/search
    curl http://127.0.0.1:8000/products/7

A real site would also check passwords, protect against CSRF and use HTTPS.
"""

import asyncio
import os
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated

from annulet.caching import memoize
from annulet.starlette import RateLimit, SessionMiddleware
from fastapi import Body, Depends, FastAPI, HTTPException, Request

URL = "annulet:///web"
HALF_AN_HOUR = timedelta(minutes=30)

app = FastAPI()
app.add_middleware(SessionMiddleware, url=URL, user_fields=["user"], ttl=HALF_AN_HOUR)
searches = RateLimit(
    URL, limit=int(os.environ.get("LIMIT", "100")), window=HALF_AN_HOUR
)


@app.get("/")
async def home(request: Request) -> dict[str, str]:
    if "user" not in request.session:
        raise HTTPException(401, "who are you?")
    return {"hello": request.session["user"]}


@app.post("/login")
async def log_in(
    request: Request, name: Annotated[str, Body(embed=True, max_length=100)]
) -> None:
    # A change of this field renews the session's ID, which prevents session fixation.
    request.session["user"] = name


@app.post("/logout")
async def log_out(request: Request) -> None:
    request.session.clear()


@app.get("/search", dependencies=[Depends(searches)])
async def search() -> dict[str, list[str]]:
    return {"results": []}


@dataclass
class Product:
    name: str


async def query_database(number: int) -> Product:
    await asyncio.sleep(0.2)
    return Product(f"product {number}")


@memoize("annulet:///cache", "product:{number}", ttl=300)
async def load_product(number: int) -> Product:
    return await query_database(number)


@app.get("/products/{number}")
async def product(number: int) -> Product:
    try:
        return await asyncio.wait_for(load_product(number), 3)
    except asyncio.TimeoutError:  # noqa: UP041 - another class in Python 3.10
        raise HTTPException(504) from None
