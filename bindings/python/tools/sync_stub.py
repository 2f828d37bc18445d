"""Keeps the type stubs in step with their sources.

The signatures in `__init__.pyi` and `_annulet.pyi` are maintained by hand. This tool derives
`sync.pyi` from `__init__.pyi`, and copies docstrings into all three from the Python and Rust
sources, because editors read only the stubs.

With `--write` it updates the files. Otherwise it prints `sync.pyi`, and fails if one of the other
two is out of date.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from textwrap import indent

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "python" / "annulet"

Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


def main() -> None:
    stubs = generate()
    if sys.argv[1:] == ["--write"]:
        for name, text in stubs.items():
            (PACKAGE / name).write_text(text)
        return
    print(stubs.pop("sync.pyi"), end="")
    for name, text in stubs.items():
        if (PACKAGE / name).read_text() != text:
            sys.exit(f"{name} has outdated docstrings: run tools/sync_stub.py --write")


def generate() -> dict[str, str]:
    """The text of each stub, by file name."""
    asynchronous = (PACKAGE / "__init__.pyi").read_text()
    native = (PACKAGE / "_annulet.pyi").read_text()
    shared = (
        python_docstrings("_calls.py")
        | python_docstrings("_scan.py")
        | python_docstrings("_watch.py")
    )
    return {
        "__init__.pyi": documented(asynchronous, shared | python_docstrings("_async.py")),
        "sync.pyi": documented(blocking(asynchronous), shared | python_docstrings("sync.py")),
        "_annulet.pyi": documented(
            native, rust_docstrings("values.rs") | rust_docstrings("merges.rs")
        ),
    }


def blocking(text: str) -> str:
    """Converts the stub of the `asyncio` client to that of the blocking client."""
    text = re.sub(r"\nclass (Connecting|Locking)\(.*?(?=\nclass )", "", text, flags=re.DOTALL)
    text = text.replace(") -> Connecting:", ") -> Client:")
    text = text.replace(") -> Locking:", ") -> Lock:")
    # Unwrap `_Call[...]`, whose brackets nest.
    while (start := text.find("-> _Call[")) >= 0:
        depth, end = 1, start + len("-> _Call[")
        while depth:
            depth += {"[": 1, "]": -1}.get(text[end], 0)
            end += 1
        result = text[start + len("-> _Call[") : end - 1]
        text = f"{text[:start]}-> {result}{text[end:]}"
    text = re.sub(r"_Maybe\[(_Value(?: \| Change)?)\]", r"\1", text)
    for line in (
        r"\A#.*\n",
        r"from \. import sync as sync\n",
        r"__version__: str\n\n",
        r"_T = TypeVar.*\n",
        r"_Call: TypeAlias.*\n",
        r"_Maybe: TypeAlias.*\n",
        r'    "Connecting",\n',
        r'    "Locking",\n',
        r'    "sync",\n',
    ):
        text = re.sub(line, "", text)
    imported = "import Callable, Iterable, Iterator, Mapping"
    text = re.sub(r"import \(\n    AsyncIterator,.*?\)", imported, text, flags=re.DOTALL)
    text = text.replace("AsyncIterator", "Iterator")
    text = text.replace("async def ", "def ")
    for name in ("iter", "enter", "exit"):
        text = text.replace(f"__a{name}__", f"__{name}__")
    text = text.replace("__anext__", "__next__").replace("def aclose(", "def close(")
    # Only the blocking watch has `next`, because asyncio has its own timeouts.
    step = "    def __next__(self) -> _Event: ...\n"
    timed = "    def next(self, timeout: _Duration | None = None) -> _Event | None: ...\n"
    text = text.replace(step, step + timed)
    return "# Made by tools/sync_stub.py from __init__.pyi.\n" + text


def documented(stub: str, docstrings: dict[str, str]) -> str:
    """Gives each definition in a stub its entry in `docstrings`, or no docstring without one."""
    lines = stub.splitlines()
    # Bottom up, so that the remaining line numbers stay valid.
    for name, node in reversed(list(definitions(stub))):
        first = node.body[0]
        body = quoted(docstrings[name], node.col_offset + 4) if name in docstrings else []
        if not isinstance(node, ast.ClassDef):
            header = "\n".join(lines[node.lineno - 1 : first.lineno])
            signature = re.sub(r':\s*(\.\.\.|""".*)$', ":", header)
            lines[node.lineno - 1 : first.end_lineno] = (
                [signature, *body] if body else [f"{signature} ..."]
            )
        elif ast.get_docstring(node):
            lines[first.lineno - 1 : first.end_lineno] = body
        elif body:
            lines[node.lineno : node.lineno] = [*body, ""]
    return "\n".join(lines) + "\n"


def quoted(docstring: str, column: int) -> list[str]:
    """The source lines of a docstring."""
    end = "\n" if "\n" in docstring else ""
    return indent(f'"""{docstring}{end}"""', " " * column).splitlines()


def definitions(source: str) -> Iterator[tuple[str, Definition]]:
    """A module's functions, classes and methods in order, with names such as `Bucket.get`."""
    for node in ast.parse(source).body:
        if isinstance(node, Definition):
            # `Bucket` inherits its methods and its description from `BucketCalls`.
            name = node.name.removesuffix("Calls")
            yield name, node
            for member in node.body:
                if isinstance(member, Definition):
                    yield f"{name}.{member.name}", member


def python_docstrings(file: str) -> dict[str, str]:
    found = definitions((PACKAGE / file).read_text())
    return {name: text for name, node in found if (text := ast.get_docstring(node))}


def rust_docstrings(file: str) -> dict[str, str]:
    """The doc comments of functions, structs, fields and methods, which PyO3 makes docstrings."""
    docstrings = {}
    owner = ""
    comment: list[str] = []
    for line in (ROOT / "src" / file).read_text().splitlines():
        if found := re.match(r" */// ?(.*)", line):
            comment.append(found[1])
        elif found := re.match(r"( *)(?:pub\(crate\) )?(?:struct |impl |fn )?(\w+)", line):
            is_member, name = bool(found[1]), found[2]
            if not is_member:
                owner = name
            if comment:
                docstrings[f"{owner}.{name}" if is_member else name] = "\n".join(comment)
            comment = []
    return docstrings


if __name__ == "__main__":
    main()
