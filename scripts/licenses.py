#!/usr/bin/env python3
"""Prints what a package of the workspace, as `annulet-cli`, links on this system or on a
given target, with the licences that go with it."""

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LICENSE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# What crates carry of C libraries and do not compile.
UNUSED = {"contrib", "examples", "programs", "snappy", "tests"}
# The C libraries that may be had under these may be had under another licence, which we take.
NOT_TAKEN = re.compile(r"\s*GNU (AFFERO )?GENERAL PUBLIC LICENSE")

HEADER = """\
{package} has in it the standard library of Rust, by the Rust Project Developers (MIT OR
Apache-2.0, https://github.com/rust-lang/rust), and the crates below, whose sources are at
https://crates.io/crates/NAME/VERSION. The texts of their licences follow, each once; a crate
without a text of its own is under the licence that is named beside it.
"""


def main(package, target=None):
    crates = linked(package, ["--target", target] if target else [])
    texts = {}
    for crate in crates:
        for text in licenses(Path(crate["manifest_path"]).parent):
            # Many differ in nothing but their line breaks.
            _, names = texts.setdefault(" ".join(text.split()), (text, []))
            names.append(crate["name"])
    print(HEADER.format(package=package))
    for crate in crates:
        print(crate["name"], crate["version"], f"({crate['license']})")
    for text, names in texts.values():
        print("\n" + "=" * 80)
        print(", ".join(dict.fromkeys(names)), end=":\n\n")
        print(text.strip("\n"))


def linked(package, target):
    """The crates from elsewhere that end up in it: no macros, nothing that only builds need."""
    edges = "normal,no-proc-macro"
    tree = cargo("tree", "--package", package, "--edges", edges, "--prefix", "none", *target)
    names = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(cargo("metadata", "--format-version", "1"))["packages"]
    # mlua-sys links the sources of this crate, which only its build script depends on.
    if any(name == "mlua-sys" for name, _ in names):
        names |= {(c["name"], "v" + c["version"]) for c in crates if c["name"] == "luau0-src"}
    return [c for c in crates if c["source"] and (c["name"], "v" + c["version"]) in names]


def cargo(*arguments):
    command = ["cargo", arguments[0], "--locked", *arguments[1:]]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def licenses(folder):
    for path in sorted(folder.rglob("*")):
        inside = path.relative_to(folder)
        if LICENSE.match(path.name) and path.is_file() and not UNUSED & set(inside.parts):
            text = path.read_text(encoding="utf-8", errors="replace")
            if not NOT_TAKEN.match(text):
                yield text


main(*sys.argv[1:])
