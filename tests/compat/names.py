"""Collects the public names of a build. As a script, it adds the new ones to names/."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import COMPAT, ROOT, Build, execute
from tour import Tour

KINDS = [
    *["cli", "json", "settings", "routes", "metrics"],
    *["python", "node", "swift", "rust", "statistics"],
]
UNKNOWN = "no_such_setting = 1\n"


def listed(kind: str) -> set[str]:
    return set((COMPAT / f"names/{kind}.txt").read_text().splitlines())


def cli(build: Build, *command: str) -> Iterator[str]:
    """Commands, flags, flag values and environment variables, from the layout of `--help`."""
    path = " ".join(["annulet", *command])
    yield path
    section, arguments = "", 0
    for line in build.run(*command, "-h").stdout.splitlines():
        if not line.startswith(" "):
            section = line
        elif section == "Commands:":
            if (found := re.match(r"  ([\w-]+)", line)) and found[1] != "help":
                yield from cli(build, *command, found[1])
        elif section == "Arguments:" and re.match(r"  [<\[]", line):
            arguments += 1
            yield f"{path} (argument {arguments})"
        elif found := re.match(r" {2,6}(?:(-\w), )?(--[\w-]+)", line):
            yield from (f"{path} {flag}" for flag in found.groups() if flag)
            for values in re.findall(r"\[possible values: (.*?)\]", line):
                yield from (f"{path} {found[2]}={value}" for value in values.split(", "))
            yield from (f"{path} ${name}" for name in re.findall(r"\[env: (\w+)=", line))


def literals(build: Build, pattern: str, *directories: str) -> set[str]:
    """String literals in Rust code, for the names that a running build cannot enumerate."""
    paths = [path for name in directories for path in (build.source / name).rglob("*.rs")]
    code = "\n".join(re.sub(r"(?m)^\s*//.*$", "", path.read_text()) for path in paths)
    return set(re.findall(f'"({pattern})"', code))


def settings(build: Build, work: Path) -> Iterator[str]:
    """The TOML parser rejects an unknown setting with a list of the known ones."""
    config, members, profile = (work / f"{name}.toml" for name in ["server", "cluster", "profile"])
    serve = ["serve", "--config", config]
    server = 'data = "d"\nlisten = "127.0.0.1:0"\ncluster = "cluster.toml"\n'
    server += 'ca = "c"\ncert = "c"\nkey = "k"\n'
    for label, path, text, command in [
        ("server: ", config, UNKNOWN, serve),
        ("server: limits.", config, f"[limits]\n{UNKNOWN}", serve),
        ("cluster: ", members, UNKNOWN, serve),
        ("cluster: member.", members, f"[[member]]\n{UNKNOWN}", serve),
        ("cluster: bucket.", members, f"[[bucket]]\n{UNKNOWN}", serve),
        ("profile: ", profile, UNKNOWN, ["--profile", profile, "get", "key"]),
    ]:
        config.write_text(server)
        path.write_text(text)
        error = build.run(*command, code=None).stderr
        known = re.search(r"expected one of ((?:`\w+`(?:, )?)+)", error)
        assert known, f"no list of settings in: {error}"
        yield from (label + name for name in re.findall(r"\w+", known[1]))
    crates = ["cli/src", "client-core/src", "server/src"]
    variables = literals(build, r"ANNULET_[A-Z_]+|RUST_LOG", *crates)
    # Only the client's examples read that variable.
    yield from (f"environment: {name}" for name in variables - {"ANNULET_TESTBED"})


def rust(build: Build) -> Iterator[str]:
    """The exports of the crate root and of `admin`. scripts/semver.sh checks their members."""
    for prefix, name in [("annulet", "lib.rs"), ("annulet::admin", "admin.rs")]:
        path = build.source / "client-core/src" / name
        code = path.read_text() if path.exists() else ""
        found = re.findall(r"(?m)^pub (?:mod|struct|enum|trait|type|const|fn) (\w+)", code)
        for use in re.findall(r"(?m)^pub use ([^;]+;)", code):
            found += re.findall(r"(\w+)\s*[,;}]", use)
        unstable = ("core", "facade", "founding", "stop")
        yield from (f"{prefix}::{item}" for item in found if item not in unstable)


def swift(build: Build) -> Iterator[str]:
    """Public declarations, read from the source because the short tier has no Swift compiler."""
    for path in (build.source / "bindings/swift/Sources/Annulet").glob("*.swift"):
        code = re.sub(r"(?m)^\s*//.*\n", "", path.read_text())
        # The enclosing declarations: indentation, name, and `public enum` or the like.
        scopes: list[tuple[int, str, str]] = []
        pattern = (
            r"(?m)^( *)(?:@\w+ )*((?:[a-z]+ )*?"
            r"(?:struct|class|actor|enum|protocol|extension|typealias|func|var|let|case|(?=init\b)))"
            r" ?`?([\w\[\]]+)`?(?:<[^(\n]*>)?"
        )
        for found in re.finditer(pattern, code):
            depth, kind, name = len(found[1]), found[2].strip(), found[3]
            scopes = [scope for scope in scopes if scope[0] < depth]
            parent = scopes[-1][2] if scopes else ""
            inherits = (parent, kind) == ("public enum", "case") or parent == "public protocol"
            if kind.startswith("public") or inherits:
                full = ".".join([*(scope[1] for scope in scopes), name])
                yield from swift_member(full, code[found.end() :])
            scopes.append((depth, name, kind))


def swift_member(name: str, rest: str) -> Iterator[str]:
    """A declaration and its argument labels. `rest` is the source after its name."""
    yield name
    if rest.startswith("("):
        inner = r"\((?:[^()]|\([^()]*\))*\)"
        arguments = re.match(rf"\(((?:[^()]|{inner})*)\)", rest)
        assert arguments, name
        flat = re.sub(rf"{inner}|\[[^\]]*\]", "", arguments[1])
        labels = re.findall(r"(?:^|,)\s*(\w+)(?: \w+)?:", flat)
        yield from (f"{name}({label}:)" for label in labels if label != "_")


def node(mode: str, build: Build) -> set[str]:
    script, package = COMPAT / "node_names.cjs", build.source / "bindings/node"
    command = [ROOT / "scripts/node.sh", "run", "node", script, mode, package]
    return set(execute(list(map(str, command))).stdout.splitlines())


def tour(client: Build, server: Build, work: Path) -> dict[str, set[str]]:
    # A server cannot list its routes, so the tour probes every path that might be one.
    paths = {name.split()[1].rstrip(":") for name in listed("routes")}
    paths |= literals(server, r"/[a-z][\w/-]*", "server/src")
    return Tour(client, server, work).run(paths)


def collect(build: Build, work: Path) -> dict[str, set[str]]:
    return tour(build, build, work) | {
        "cli": set(cli(build)),
        "node": node("declared", build),
        "python": set(build.script("python_names.py").splitlines()),
        "rust": set(rust(build)),
        "settings": set(settings(build, work)),
        "swift": set(swift(build)),
    }


def main() -> None:
    with tempfile.TemporaryDirectory() as work:
        found = collect(Build.current(), Path(work))
    for kind in KINDS:
        known = listed(kind)
        for name in sorted(found[kind] - known):
            print(f"{kind}: added {name}")
        lines = (f"{name}\n" for name in sorted(known | found[kind]))
        (COMPAT / f"names/{kind}.txt").write_text("".join(lines))


if __name__ == "__main__":
    main()
