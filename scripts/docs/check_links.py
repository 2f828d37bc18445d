"""Fails if the built manual links to a missing file or anchor: check_links.py SITE."""

import sys
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


parse = cache(Page)


def is_broken(link: str, page: Path, site: Path) -> bool:
    url = urlsplit(link)
    if url.scheme:
        return False
    target = (page.parent / unquote(url.path)).resolve() if url.path else page
    if not target.is_file() or not target.is_relative_to(site):
        return True
    return target.suffix == ".html" and unquote(url.fragment) not in parse(target).anchors


def main(site: Path) -> None:
    # Links within the API references are left to their generators.
    pages = sorted(set(site.rglob("*.html")) - set(site.glob("api/**/*.html")))
    broken = [
        f"{page.relative_to(site)}: broken link {link}"
        for page in pages
        for link in sorted(parse(page).links)
        if is_broken(link, page, site)
    ]
    if broken or not pages:
        sys.exit("\n".join(broken) or f"{site} has no pages")
    print(f"Checked the links of {len(pages)} pages")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
