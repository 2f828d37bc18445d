"""Runs the cross-language conformance cases with the async or the blocking client."""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Iterator
from typing import Any

import annulet
import annulet.sync
from servers import relay_signal, send

Step = dict[str, Any]

# A step with `until` polls for that phase, for at least two minutes.
POLLS_MAX = 1_200
POLL_SECONDS = 0.1


def written(value: Any) -> bytes:
    """Decodes a case's byte string: text, hex or a repeated pattern."""
    if isinstance(value, str):
        return value.encode()
    if "hex" in value:
        return bytes.fromhex(value["hex"])
    repeated: str = value["repeat"] * value["times"]
    return repeated.encode()


def elements(given: Any) -> Iterator[bytes]:
    """Decodes a case's set elements: a list, or `{"numbers": n}` for 0 to n - 1."""
    if isinstance(given, dict):
        return (str(number).encode() for number in range(given["numbers"]))
    return map(written, given)


def seconds(ms: Any) -> float | None:
    """Converts a case's duration or timestamp from milliseconds to seconds."""
    if ms is None:
        return None
    return math.inf if ms == "infinite" else ms / 1000


class Runner:
    """Runs steps with either client. `settle` awaits a call's result if it is awaitable."""

    def __init__(self, testbed: dict[str, Any], run: str, module: Any) -> None:
        self.testbed = testbed
        self.run = run
        self.module = module
        self.clients: dict[str, Any] = {}
        self.sessions: dict[str, Any] = {}
        self.locks: dict[str, Any] = {}
        self.caches: dict[str, Any] = {}
        self.watches: dict[str, Any] = {}
        self.saved: dict[str, Any] = {}
        self.case = 0

    async def settle(self, given: Any) -> Any:
        return await given if inspect.isawaitable(given) else given

    async def run_case(self, number: int, case: Step) -> None:
        """Runs one case, and stops at the first step that fails."""
        self.case, self.saved, self.locks = number, {}, {}
        self.caches, self.watches = {}, {}
        if "main" not in self.clients:
            self.clients["main"] = await self.connect({"profile": "main"})
        for step in case["steps"]:
            try:
                await self.step(step)
            except Exception as error:  # Report any error with the step that raised it.
                raise AssertionError(f"{str(step)[:300]}\n  {error!r:.600}") from error

    async def close(self) -> None:
        if "main" in self.clients:
            await self.settle(self.clients["main"].close())

    async def step(self, step: Step) -> None:
        if "steps" in step:
            for one in step["steps"] * step["times"]:
                await self.step(one)
            return
        shown: Any
        try:
            shown = await self.act(step)
        except annulet.Error as error:
            if "fails" not in step and "raises" not in step:
                raise
            shown = error
        if "raises" in step:
            self.expect({"fails": step["raises"]}, shown)
            shown = shown.results
        if "fails" in step:
            self.expect({"fails": step["fails"]}, shown)
        elif "gives" in step:
            self.expect(step["gives"], shown)
        elif "each" in step:
            assert len(step["each"]) == len(shown)
            for expected, one in zip(step["each"], shown, strict=True):
                self.expect(expected, one)
        elif step["do"] == "multi_get":
            assert [one for one in shown if isinstance(one, annulet.Error)] == []
        for item, name in step.get("save", {}).items():
            self.saved[name] = self.item(shown, item)

    def item(self, shown: Any, name: str) -> Any:
        """Returns a field of a result, by the name and in the unit that the cases use."""
        if isinstance(shown, dict):
            return shown[name]
        if name in ("expires", "expires_at_ms"):
            at = shown.expires_at
            if name == "expires":
                return at is not None
            return None if at is None else at * 1000
        if name == "ttl_ms":
            return None if shown.ttl is None else shown.ttl * 1000
        if name == "grace_ms":
            return shown.grace * 1000
        if name == "says":
            return shown.message
        return getattr(shown, name)

    def expect(self, expected: Any, shown: Any) -> None:
        if not isinstance(expected, dict):
            assert shown is expected or shown == expected, f"expected {expected}, got {shown!r}"
            return
        if "fails" in expected:
            assert isinstance(shown, annulet.Error), f"expected a failure, got {shown!r}"
            expected = expected["fails"]
            assert type(shown).__name__ == expected["kind"]
            assert isinstance(shown, getattr(self.module, expected["kind"]))
        else:
            assert not isinstance(shown, annulet.Error) and shown is not None, repr(shown)
        for name, wanted in expected.items():
            found = self.item(shown, name)
            assert self.is_expected(name, wanted, found), (
                f"expected {name} {wanted!r}, got {found!r:.300}"
            )

    def is_expected(self, name: str, wanted: Any, found: Any) -> bool:
        if isinstance(wanted, str) and wanted.startswith("$"):
            return bool(self.saved[wanted[1:]] == found)
        if wanted is None:
            return found is None
        if isinstance(wanted, bool):
            return (found if isinstance(found, bool) else found is not None) == wanted
        if name == "regions":
            return bool(wanted == found)
        if isinstance(wanted, list) and isinstance(found, list):
            return sorted(map(written, wanted)) == sorted(found)
        if isinstance(wanted, list):
            return any(self.is_expected(name, one, found) for one in wanted)
        if isinstance(found, bytes):
            return written(wanted) == found
        if isinstance(found, str):
            if name == "says":
                return str(wanted) in found
            return str(wanted).replace("{run}", self.run) == found
        return bool(wanted == found)

    def given(self, step: Step, name: str) -> Any:
        """Returns a step's field, resolving `$name` to the value that an earlier step saved."""
        value = step.get(name)
        if isinstance(value, str) and value.startswith("$"):
            return self.saved[value[1:]]
        return value

    def stored(self, step: Step, name: str) -> Any:
        """Returns a value or token as bytes, either literal or saved by an earlier step."""
        given = self.given(step, name)
        return given if isinstance(given, bytes) else written(given)

    def name(self, step: Step, field: str) -> str:
        return str(step[field]).replace("{run}", self.run)

    def key(self, step: Step, key: Any) -> bytes:
        return written(key) if step.get("exact") else self.prefix() + written(key)

    def entries(self, step: Step) -> list[tuple[bytes, bytes]]:
        """Decodes a step's entries: a list of pairs, or `{"numbers": n}` for 0 to n - 1."""
        given = step["entries"]
        if isinstance(given, dict):
            given = [(str(number), str(number)) for number in range(given["numbers"])]
        return [(self.key(step, key), written(value)) for key, value in given]

    def prefix(self) -> bytes:
        return f"{self.run}/{self.case}/".encode()

    async def connect(self, step: Step) -> Any:
        names = ("level", "zone", "region", "connections_max", "check_one_in", "lazy", "failover")
        options = {name: step[name] for name in (*names, "circuit_breaker") if name in step}
        for name in ("url", "seeds", "ca", "cert", "key", "address_map"):
            if name in step:
                options[name] = self.expanded(step[name])
        for name in ("timeout", "idle_after", "connect_timeout"):
            if f"{name}_ms" in step:
                options[name] = seconds(step[f"{name}_ms"])
        if "profile" in step:
            options["profile"] = self.testbed["profiles"][step["profile"]]
        return await self.settle(self.module.connect(**options))

    def expanded(self, setting: Any) -> Any:
        """A connection setting, with the fixture's values in place of `{NAME}`."""
        if isinstance(setting, list):
            return [self.expanded(one) for one in setting]
        return setting.format_map(self.testbed["settings"])

    async def act(self, step: Step) -> Any:
        do = step["do"]
        client = self.clients.get(step.get("client", "main"))
        if do == "connect":
            self.clients[step["client"]] = await self.connect(step)
            return None
        assert client is not None
        if do in ("close", "statistics", "buckets"):
            shown = await self.settle(getattr(client, do)())
            if "lists" not in step:
                return shown
            name = self.name(step["lists"], "name")
            return next(bucket for bucket in shown if bucket.name == name)
        if do == "default_bucket":
            return {"name": client.default_bucket()}
        if do == "is_held":
            return self.locks[step["lock"]].is_held
        if do == "release":
            return await self.settle(self.locks[step["lock"]].release())
        if do in ("next", "close_watch"):
            return await self.in_watch(do, self.watches[step["watch"]])
        if do == "signal":
            process = self.testbed["servers"][step["server"]]
            if relay := self.testbed.get("signal_relay"):
                relay_signal(relay, process, step["signal"])
            else:
                send(process, step["signal"])
            return None
        if do.startswith("session"):
            return await self.session(step, client)
        if do.startswith(("counter_", "set_of", "set_elements")):
            return self.merge(step)
        if do in ("cancel_bucket_move", "erase_deleted_buckets") or do.endswith("_status"):
            return await self.polled(step, client)
        if do.endswith("_bucket"):
            names = ("mode", "replicas", "durability", "read_level", "write_level", "merge")
            limits = ("max_bytes", "evict", "cache", "regions", "if_absent")
            groups = ("group_by", "group_max_bytes")
            options = {name: step[name] for name in names + limits + groups if name in step}
            if step.get("max_bytes") == "infinite":
                options["max_bytes"] = math.inf
            for name in ("ttl", "grace"):
                if f"{name}_ms" in step:
                    options[name] = seconds(step[f"{name}_ms"])
            return await self.settle(getattr(client, do)(self.name(step, "name"), **options))
        of = self.sessions[step["session"]] if "session" in step else client
        if "through" in step:
            return await self.in_bucket(step, self.caches[step["through"]])
        return await self.in_bucket(step, of.bucket(self.name(step, "bucket")))

    async def polled(self, step: Step, client: Any) -> Any:
        """Makes a call that has no options, and repeats it until the phase that `until` names."""
        call = getattr(client, step["do"])
        arguments = [self.name(step, "name")] if "name" in step else []
        shown = await self.settle(call(*arguments))
        for _ in range(POLLS_MAX):
            if "until" not in step or shown.phase == step["until"]:
                break
            await asyncio.sleep(POLL_SECONDS)
            shown = await self.settle(call(*arguments))
        return shown

    async def in_watch(self, do: str, watch: Any) -> Any:
        is_async = self.module is annulet
        if do == "close_watch":
            return await watch.aclose() if is_async else watch.close()
        event = await anext(watch, None) if is_async else next(watch, None)
        return event and {
            "state": event.state,
            "value": event.entry and event.entry.value,
            "retryable": event.error and event.error.retryable,
        }

    def merge(self, step: Step) -> dict[str, Any]:
        """Runs a step that encodes or decodes a counter or set locally, without a request."""
        value = self.stored(step, "value") if "value" in step else None
        match step["do"]:
            case "counter_total":
                return {"total": self.module.counter_total(value)}
            case "counter_add":
                return {"value": self.module.counter_add(value, step["amount"])}
            case "set_elements":
                return {"elements": list(self.module.set_elements(value))}
            case _:
                return {"value": self.module.set_of(elements(step["elements"]))}

    async def session(self, step: Step, client: Any) -> Any:
        do, name = step["do"], step["session"]
        if do == "session":
            self.sessions[name] = client.session()
        elif do == "session_from":
            self.sessions[name] = client.session_from(self.stored(step, "token"))
        else:
            return {"token": await self.settle(self.sessions[name].to_bytes())}
        return None

    def computation(self, step: Step, bucket: Any) -> Any:
        def compute() -> Any:
            if step.get("deletes"):
                annulet.sync.Bucket(bucket._native, bucket.name).delete(self.key(step, step["key"]))
            return step["computes"]

        return compute

    async def in_bucket(self, step: Step, bucket: Any) -> Any:
        do = step["do"]
        if do == "cached":
            max_stale = seconds(step["max_stale_ms"])
            self.caches[step["name"]] = bucket.cached(max_stale, step["max_bytes"])
            return None
        if do == "watch":
            key = self.key(step, step["key"])
            self.watches[step["watch"]] = bucket.watch(key, level=step.get("level"))
            return None
        names = ("level", "stale", "by", "must_exist", "keep_ttl", "locks", "across_groups")
        options: dict[str, Any] = {name: step[name] for name in names if name in step}
        for name in step.keys() & {"prefix", "group"}:
            options[name] = self.key(step, step[name])
        if "timeout_ms" in step:
            options["timeout"] = seconds(step["timeout_ms"])
        if do == "scan":
            return await self.scan(step, bucket, options)
        if "ttl_ms" in step:
            options["ttl"] = seconds(step["ttl_ms"])
        if "expires_at_ms" in step:
            options["expires_at"] = seconds(step["expires_at_ms"])
        if "context" in step:
            options["context"] = self.given(step, "context")
        if step.get("returns_errors"):
            options["raise_on_error"] = False
        if do.startswith("multi"):
            if "entries" in step:
                given: Any = self.entries(step)
            else:
                given = [self.key(step, key) for key in step["keys"]]
            return await self.settle(getattr(bucket, do)(given, **options))
        if do in ("delete_prefix", "delete_group", "clear"):
            return {"deleted": await self.settle(getattr(bucket, do)(**options))}
        if do.startswith(("increment", "lock", "get_text", "get_json")):
            return await self.with_own_result(step, bucket, options)
        arguments: list[Any] = [self.key(step, step["key"])]
        if do == "put_json":
            arguments.append(step["json"])
        elif do == "update":
            more = step.get("append", "").encode()
            remove = "remove" in step
            arguments.append(lambda value: annulet.DELETE if remove else (value or b"") + more)
        elif do == "get_or_compute":
            options["wait"] = seconds(step.get("wait_ms"))
            arguments.append(self.computation(step, bucket))
        elif do == "get_merged":
            arguments.append(lambda values: step["join"].encode().join(values))
        elif do == "resolve":
            shown = await self.settle(bucket.resolve(arguments[0], self.given(step, "op_id")))
            return {"resolved": shown[0]}
        if "value" in step:
            arguments.append(self.stored(step, "value"))
        if "version" in step:
            arguments.append(self.given(step, "version"))
        return await self.settle(getattr(bucket, do)(*arguments, **options))

    async def with_own_result(self, step: Step, bucket: Any, options: dict[str, Any]) -> Any:
        """The steps whose results the cases describe with fields of their own."""
        do = step["do"]
        call = bucket.get if do.startswith("get_") else getattr(bucket, do)
        result = await self.settle(call(self.key(step, step["key"]), **options))
        match do:
            case "increment":
                return {"count": str(result)}
            case "increment_detailed":
                expiry = self.item(result, "expires_at_ms")
                return {"count": str(result.value), "expires_at_ms": expiry}
            case "get_text":
                return {"text": result.text()}
            case "get_json":
                return {"json": [text.encode() for text in result.json()]}
            case _:
                is_highest = all(lock.token < result.token for lock in self.locks.values())
                self.locks[step["lock"]] = result
                return {"highest_token": is_highest}

    async def scan(self, step: Step, bucket: Any, options: dict[str, Any]) -> Any:
        options |= {
            name: step[name] for name in ("page_entries", "reverse", "limit") if name in step
        }
        if "start_after" in step:
            options["start_after"] = self.key(step, step["start_after"])
        arranged: Any = list if step.get("ordered") else sorted
        call = bucket.scan_entries if step.get("values") else bucket.scan
        scan = call(cursor=self.given(step, "cursor"), **options)
        most = step["count"] if "pages" in step else math.inf
        found: list[Any] = []
        while len(found) < most:
            try:
                found.append(await scan.__anext__() if hasattr(scan, "__anext__") else next(scan))
            except (StopAsyncIteration, StopIteration):
                break
        if "count" in step:
            assert len(found) == step["count"], found
        if "keys" in step:
            assert arranged(found) == [self.key(step, key) for key in step["keys"]], found
        if "entries" in step:
            pairs = arranged((entry.key, entry.value) for entry in found)
            assert pairs == self.entries(step), pairs
        unmerged = [entry for entry in found if step.get("values") and not entry.is_merged]
        return {"cursor": scan.cursor, "unmerged": len(unmerged)}
