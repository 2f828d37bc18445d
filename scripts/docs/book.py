"""Writes the sources of the mdBook site: book.py DESTINATION.

The table of contents comes from docs/README.md. Pages keep their paths in the repository.
"""

import os
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INDEX = ROOT / "docs/README.md"
CLI = ROOT / "docs/reference/cli.md"
# The links to methods make the link check fail if a generator omits them.
API_LINKS = """
- [Rust](../api/rust/annulet/index.html), starting at
  [`Bucket::get`](../api/rust/annulet/struct.Bucket.html#method.get)
- [Python](../api/python/annulet.html), starting at
  [`Bucket.get`](../api/python/annulet.html#Bucket.get)
- [Node](../api/node/index.html), starting at
  [`Bucket.get`](../api/node/classes/index.Bucket.html#get)
"""
ENTRY = re.compile(r"( *)- \[(.+?)\]\((.+?\.md)\)")
# Code matches first, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(r"(?s)```.*?```|`[^`\n]*`|\]\(([^)#:\s]+)(#[^)]*)?\)")


def main(book: Path) -> None:
    pages = {ROOT / "README.md", INDEX}
    summary = ["# Summary", "[Annulet](index.md)", f"[Contents]({location(INDEX)})"]
    for line in INDEX.read_text().splitlines():
        if line.startswith("## "):
            summary.append(f"\n{line[1:]}\n")
        elif entry := ENTRY.match(line):
            indent, title, target = entry.groups()
            page = (INDEX.parent / target).resolve()
            pages.add(page)
            summary.append(f"{indent}- [{title}]({location(page)})")
            if page == CLI:
                for command in sorted(CLI.with_suffix("").glob("*.md")):
                    pages.add(command)
                    summary.append(f"{indent}  - [{command.stem}]({location(command)})")
    write(book / "SUMMARY.md", "\n".join(summary))
    generated = {INDEX: API_LINKS}
    for page in pages:
        write(book / location(page), relink(page, pages, book) + generated.get(page, ""))


def location(page: Path) -> Path:
    """A page's path in the book. mdBook would rename a README, but not the links to it."""
    path = page.relative_to(ROOT)
    return path.with_name("index.md") if path.name == "README.md" else path


def relink(page: Path, pages: set[Path], book: Path) -> str:
    """Returns a page with its links pointing into the book."""

    def replace(found: re.Match[str]) -> str:
        if not found[1]:
            return found[0]
        target = (page.parent / found[1]).resolve()
        if not target.exists():
            sys.exit(f"{page}: the link target {found[1]} does not exist")
        path = location(target) if target in pages else attach(target, book)
        return f"]({os.path.relpath(path, location(page).parent)}{found[2] or ''})"

    return CODE_OR_LINK.sub(replace, page.read_text())


def attach(target: Path, book: Path) -> Path:
    """Copies a linked file, or a directory's listing, under a name that browsers display."""
    path = target.relative_to(ROOT)
    if target.suffix not in (".png", ".svg"):
        path = path.with_name(f"{path.name.removesuffix('.md')}.txt")
    (book / path).parent.mkdir(parents=True, exist_ok=True)
    if target.is_dir():
        write(book / path, "\n".join(sorted(os.listdir(target))))
    else:
        shutil.copyfile(target, book / path)
    return path


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
