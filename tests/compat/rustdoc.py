"""Prepares rustdoc JSON for cargo-semver-checks: rustdoc.py RELEASED CURRENT.

Each argument is a directory with the JSON of `annulet` and of its workspace dependencies. The
result, DIRECTORY.json, describes one crate in which the re-exported items are local.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

BREAKS = Path(__file__).with_name("rust-breaks.txt")
UNSTABLE = {"core", "facade"}
# Re-exports from other projects, whose JSON is not merged. names/rust.txt keeps their names.
FOREIGN = {"Bytes"}
# Callers write `..Default::default()` for these, so they may gain public fields.
OPTIONS = {
    "BucketChanges",
    "BucketSpec",
    "Config",
    "ConnectOptions",
    "FillOptions",
    "MemberChanges",
    "ReadOptions",
    "ScanOptions",
    "WriteOptions",
}
# The keys under which rustdoc stores an item id or a list of item ids.
ID_KEYS = {"id", "items", "impls", "implementations", "fields", "variants", "tuple"}
# Keeps the ids of different crates apart.
STRIDE = 10_000_000

Json = dict[str, Any]


def renumber(node: Any, new: Callable[[int], int], is_id: bool = False) -> Any:
    if isinstance(node, dict):
        return {key: renumber(value, new, key in ID_KEYS) for key, value in node.items()}
    if isinstance(node, list):
        return [renumber(value, new, is_id) for value in node]
    return new(node) if is_id and type(node) is int else node


def merge(directory: Path) -> Json:
    # `annulet` sorts first and so keeps its ids.
    crates = [json.loads(path.read_text()) for path in sorted(directory.glob("*.json"))]
    defined = {
        (summary["kind"], *summary["path"]): number * STRIDE + int(item)
        for number, crate in enumerate(crates)
        for item, summary in crate["paths"].items()
        if summary["crate_id"] == 0
    }
    merged: Json = crates[0] | {"index": {}, "paths": {}}
    external = {entry["name"]: int(key) for key, entry in merged["external_crates"].items()}
    for number, crate in enumerate(crates):

        def new(item: int, crate: Json = crate, offset: int = number * STRIDE) -> int:
            summary = crate["paths"].get(str(item))
            found = summary and defined.get((summary["kind"], *summary["path"]))
            return offset + item if found is None else found

        for table in ["index", "paths"]:
            for key, entry in crate[table].items():
                if new(int(key)) != number * STRIDE + int(key):
                    continue  # Another crate of the workspace defines it.
                copy = renumber(entry, new)
                if entry["crate_id"]:
                    name = crate["external_crates"][str(entry["crate_id"])]["name"]
                    copy["crate_id"] = external.get(name, external["std"])
                if table == "index":
                    copy["links"] = {}
                merged[table][str(new(int(key)))] = copy
        # The tool takes a crate's root module for public, and there must be only one.
        if number:
            merged["index"][str(new(crate["root"]))]["inner"]["module"]["is_crate"] = False
    return merged


def exports(crate: Json, module: Json | None = None) -> dict[str, Json]:
    """Removes the unchecked items from a module or the root, and returns the others by name."""
    root = (module or crate["index"][str(crate["root"])])["inner"]["module"]
    found = {}
    for item in [crate["index"][str(member)] for member in root["items"]]:
        use = item["inner"].get("use")
        name = use["name"] if use else item["name"]
        if name in UNSTABLE | FOREIGN:
            root["items"].remove(item["id"])
        elif item["visibility"] == "public":
            target = crate["index"].get(str(use["id"])) if use else item
            assert target, f"`{name}` is re-exported from a crate that was not merged"
            found[name] = target
    return found


def drop_new_options(released: Json, current: Json) -> None:
    """Hides new public fields of option structs. All other changes to them are still checked."""
    before, after = exports(released), exports(current)
    for crate, found in ((released, before), (current, after)):
        found.update(exports(crate, found["admin"]) if "admin" in found else {})
    for name in OPTIONS & before.keys() & after.keys():
        old = before[name]["inner"]["struct"]["kind"]["plain"]
        new = after[name]["inner"]["struct"]["kind"]["plain"]
        known = {released["index"][str(field)]["name"] for field in old["fields"]}
        for field in [current["index"][str(field)] for field in new["fields"]]:
            if field["name"] not in known and field["visibility"] == "public":
                new["fields"].remove(field["id"])


def members(crate: Json, item: Json) -> list[list[int]]:
    """The lists of ids that hold an item's exports, fields, variants and methods."""
    ((kind, inner),) = item["inner"].items()
    if kind == "use":
        return members(crate, crate["index"][str(inner["id"])])
    lists = [inner[key] for key in ("items", "variants") if key in inner]
    if kind == "struct" and "plain" in inner["kind"]:
        lists.append(inner["kind"]["plain"]["fields"])
    impls = (crate["index"][str(one)]["inner"]["impl"] for one in inner.get("impls", []))
    return lists + [one["items"] for one in impls if one["trait"] is None]


def drop_break(released: Json, path: str) -> None:
    """Hides an item of the release, so that nothing is compared with it."""
    item = released["index"][str(released["root"])]
    for name in path.removeprefix("annulet::").split("::"):
        found = [
            (ids, member)
            for ids in members(released, item)
            for member in (released["index"][str(one)] for one in ids)
            if member["inner"].get("use", member)["name"] == name
            and member["visibility"] in ("public", "default")
        ]
        if not found:
            sys.exit(f"{BREAKS}: the previous release has no `{path}`: correct or delete the line")
        ids, item = found[0]
    ids.remove(item["id"])


def main(*directories: str) -> None:
    released, current = crates = [merge(Path(directory)) for directory in directories]
    drop_new_options(released, current)
    for line in BREAKS.read_text().splitlines():
        if path := line.partition("#")[0].strip():
            drop_break(released, path)
    for directory, crate in zip(directories, crates, strict=True):
        Path(directory + ".json").write_text(json.dumps(crate))


if __name__ == "__main__":
    main(*sys.argv[1:])
