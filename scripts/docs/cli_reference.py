"""Converts the help that clap prints into Markdown."""

import re
import subprocess
from textwrap import dedent

# A heading such as `Options:`, and the indented lines below it.
SECTION = re.compile(r"(?m)^([A-Z][\w ,-]*):\n((?:  .*\n|\n)+)")
# A command or argument. Its description follows on the same line, or is indented further.
ITEM = re.compile(r"(?m)^ {2,6}(\S+(?: \S+)*)(.*\n(?: {7,}.*\n|\n)*)")


def pages(binary: str) -> tuple[str, dict[str, str]]:
    """Returns the overview, and the page of each top-level command by name."""
    root = help_text(binary, [])
    shared = items(root, "Global options")
    if not shared or not commands(root):
        raise ValueError(f"cannot parse the output of `{binary} --help`")

    def page(path: list[str]) -> str:
        text = help_text(binary, path)
        own = render(text, shared, f"#annulet-{'-'.join(path)}-{{}}")
        nested = "".join(page([*path, name]) for name in commands(text))
        return f"{'#' * len(path)} annulet {' '.join(path)}\n\n{own}\n{nested}"

    footer = "Every command also takes the [global options](../cli.md).\n"
    overview = "\n" + render(root, {}, "cli/{}.md")
    return overview, {name: page([name]) + footer for name in commands(root)}


def help_text(binary: str, path: list[str]) -> str:
    # An empty environment, because clap prints the values of variables that set flags.
    return subprocess.check_output([binary, *path, "--help"], text=True, env={})


def items(text: str, heading: str) -> dict[str, str]:
    body = dict(SECTION.findall(text)).get(heading, "")
    return {name: re.sub(r"\n\s+", "\n", about.strip()) for name, about in ITEM.findall(body)}


def commands(text: str) -> list[str]:
    return [name for name in items(text, "Commands") if name != "help"]


def render(text: str, shared: dict[str, str], link: str) -> str:
    """Renders one command without the `shared` options. `link` formats a subcommand's address."""
    first, *rest = SECTION.split(text)
    about, usage = first.split("Usage: ", 1)
    parts = [escape(about), code(" " * len("Usage: ") + usage)]
    for heading, body, after in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        if heading == "Commands" or body.lstrip().startswith(("-", "<", "[")):
            entries = []
            for name, meaning in items(text, heading).items():
                if name not in ("help", "-h, --help") and shared.get(name) != meaning:
                    term = f"`{name}`"
                    if heading == "Commands":
                        term = f"[{term}]({link.format(name)})"
                    entries.append(row(term, escape(meaning).replace("\n", "<br>")))
            if entries:
                parts.append("\n".join([row(heading, ""), "|---|---|", *entries]))
        else:
            parts += [f"{heading}:", code(body)]
        parts.append(escape(after))
    return "\n\n".join(parts) + "\n"


def row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def code(text: str) -> str:
    return f"```text\n{dedent(text).strip()}\n```"


def escape(text: str) -> str:
    """Escapes Markdown and HTML outside of code spans."""
    return re.sub(r"(`[^`]*`)|[\\<*_\[&~]", lambda found: found[1] or "\\" + found[0], text)
