# `idunno docs`: the manual, without a cluster or a network.
from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path
from typing import Final

import click

from idunno.base.errors import NotFound
from idunno.cli.common.options import TEXT, Section, command
from idunno.cli.common.running import result

RELEASE_NOTES: Final = "guides/upgrade"  # it names many subjects, and explains none
FOLDERS: Final = ("", "getting-started", "guides", "integrations", "concepts", "reference", "internals")
"""In reading order. A short page name means the first page with that name."""
WIDTH_MAX: Final = 120
PAGES_SUGGESTED: Final = 3


@command("docs", section=Section.TOOLS, brief="read the manual", example="idunno docs first-model")
@click.argument("page", type=TEXT, required=False)
def docs(page: str | None) -> None:
    """List the pages of the manual, or show PAGE. PAGE is a full name such as guides/upgrade, or
    just its last part. The name of a former page shows the section that took it over. For another
    word, it names the pages that cover it. A pipe gets plain Markdown."""
    known = pages()
    if page is None:
        rows = [{"page": name, "title": _title(path)} for name, path in known.items()]
        lines = [f"{row['page']:<31} {row['title']}" for row in rows if "/decisions/" not in row["page"]]
        result(rows, "\n".join(lines))
        return
    name, _, anchor = locate(page, known).partition("#")
    text = known[name].read_text("utf-8")
    if anchor:
        text = f"{section(text, anchor)}\n\nThis is a section of `idunno docs {name}`.\n"
    is_rendered = sys.stdout.isatty() and known[name].suffix == ".md"
    result(
        {"page": name, "title": _title(known[name]), "text": text},
        lambda: _render(text) if is_rendered else click.echo(text, nl=False),
    )


def pages() -> dict[str, Path]:
    """The file of each page. A wheel has them in the package, a source tree beside it."""
    package = Path(__file__).resolve().parents[2]
    top = package / "docs" if (package / "docs").is_dir() else package.parent / "docs"
    paths = [path for folder in FOLDERS for path in sorted((top / folder).glob("**/*.*" if folder else "*.*"))]
    if not paths:
        raise NotFound("this installation was built without the manual: read docs/ in the source tree")
    return {
        path.relative_to(top).as_posix().removesuffix(".md").removesuffix("/index"): path
        for path in paths
        if path.suffix in (".md", ".json")
    }


def locate(wanted: str, known: dict[str, Path]) -> str:
    """The page, or `page#anchor`, that a present or former name stands for. Raises NotFound."""
    moved: dict[str, str] = tomllib.loads(known["index"].with_name("moved.toml").read_text("utf-8"))
    # A former page keeps its folder's rank, so that its short name keeps its meaning.
    names = sorted([*known, *moved], key=lambda name: FOLDERS.index(name.split("/")[0]) if "/" in name else 0)
    name = _find_page(wanted, names, known)
    return moved.get(name, name)


def section(text: str, anchor: str) -> str:
    """The section of a page that has this anchor, with its subsections."""
    # Code blocks are matched only to skip their comments, which look like headings.
    headings = [one for one in re.finditer(r"(?ms)^```.*?^```|^(#+) ([^\n]+)", text) if one[1]]
    first = next(one for one in headings if anchor_of(one[2]) == anchor)
    ends = (one.start() for one in headings if one.start() > first.start() and len(one[1]) <= len(first[1]))
    return text[first.start() : next(ends, None)].rstrip()


def anchor_of(heading: str) -> str:
    """The anchor that the site gives a heading."""
    return re.sub(r"[ -]+", "-", re.sub(r"[^\w -]", "", heading.lower()))


def _find_page(wanted: str, names: list[str], known: dict[str, Path]) -> str:
    """The full name of a page. `wanted` may also be a link from another page. Raises NotFound."""
    import difflib

    key = re.sub(r"^(\.\./|docs/)+|(/index)?(\.md)?(#.*)?$", "", wanted.lower()).replace(".toml", "-toml")
    for name in names:
        if f"/{name}".endswith(f"/{key}"):
            return name
    short = {name.rpartition("/")[2]: name for name in reversed(names)}
    close = [short[one] for one in difflib.get_close_matches(key.rpartition("/")[2], short, cutoff=0.7)]
    near = list(dict.fromkeys([*close, *(name for name in names if key in name)]))[:5]
    hint = f"did you mean {', '.join(near)}? " if near else ""
    if about := _pages_about(key, known):
        hint += f"read about it in {', '.join(f'`idunno docs {name}`' for name in about)}; "
    raise NotFound(f"the manual has no page {wanted[:80]!r}: {hint}`idunno docs` lists all pages")


def _pages_about(word: str, known: dict[str, Path]) -> list[str]:
    """The users' pages that have the word: first those with it in a heading, then by how often."""
    pattern, ranks = rf"(?i)\b{re.escape(word)}s?\b", {}
    for name, path in known.items() if word else ():
        if path.suffix == ".md" and not name.startswith("internals/") and name != RELEASE_NOTES:
            lines = [line for line in path.read_text("utf-8").splitlines() if re.search(pattern, line)]
            if lines:
                ranks[name] = any(re.match(r"##+ ", line) for line in lines), len(lines)
    return sorted(ranks, key=ranks.__getitem__, reverse=True)[:PAGES_SUGGESTED]


def _title(path: Path) -> str:
    first = path.read_text("utf-8").partition("\n")[0]
    return first.removeprefix("# ") if path.suffix == ".md" else ""


def _render(text: str) -> None:
    from rich.console import Console, ConsoleOptions, RenderResult
    from rich.markdown import Markdown, TableElement

    class WholeTable(TableElement):
        """Wraps long words in cells, which rich would cut off."""

        def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
            for table in super().__rich_console__(console, options):
                for column in getattr(table, "columns", ()):
                    column.overflow = "fold"
                yield table

    Markdown.elements["table_open"] = WholeTable
    console = Console()
    console.width = min(console.width, WIDTH_MAX)
    # Without hyperlinks, a link shows its target, which this command accepts as PAGE.
    markdown = Markdown(text, code_theme="ansi_dark", hyperlinks=False)
    with console.capture() as captured:
        console.print(markdown)
    click.echo_via_pager(captured.get())  # strips colours unless the pager shows them


COMMANDS = [docs]
