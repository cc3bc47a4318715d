# Lets pages link to files of the repository outside docs/, as plain Markdown can, and redirects the
# URLs of former pages (docs/moved.toml).
#
# The benchmark results become a page of the site. Any other such link must name an existing file,
# and is shown as text with that path.
import logging
import os
import re
import tomllib
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
INCLUDED = {ROOT / "bench" / "RESULTS.md": "reference/benchmarks.md"}
LINK = re.compile(r"\[([^\]]*)\]\((\.\./[^)#]*)(#[^)]*)?\)")
REDIRECT = """<!doctype html>
<meta charset="utf-8">
<title>Moved</title>
<script>location.replace("{url}" + ("{fragment}" || location.hash))</script>
<noscript><meta http-equiv="refresh" content="0; url={url}{fragment}"></noscript>
<a href="{url}{fragment}">This page has moved.</a>
"""

log = logging.getLogger("mkdocs.hooks")


def on_files(files, config):
    for path, uri in INCLUDED.items():
        files.append(File.generated(config, uri, abs_src_path=str(path)))


def on_post_build(config):
    for old, new in tomllib.loads((DOCS / "moved.toml").read_text("utf-8")).items():
        page, mark, anchor = new.partition("#")
        target = f"{page}/index.html" if (DOCS / page).is_dir() else f"{page}.html"
        url = os.path.relpath(target, Path(old).parent)
        path = Path(config["site_dir"], f"{old}.html")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(REDIRECT.format(url=url, fragment=mark + anchor), "utf-8")


def on_page_markdown(markdown, page, config, files):
    def relink(link):
        target = (Path(page.file.abs_src_path).parent / link[2]).resolve()
        if target in INCLUDED:
            target = DOCS / INCLUDED[target]
        if target.is_relative_to(DOCS):
            return f"[{link[1]}]({os.path.relpath(target, (DOCS / page.file.src_uri).parent)}{link[3] or ''})"
        if not target.exists():
            log.warning("%s links to %s, which does not exist", page.file.src_uri, link[2])
        path = f"`{os.path.relpath(target, ROOT)}`"
        return path if link[1].strip("`/") == path.strip("`") else f"{link[1]} ({path})"

    return LINK.sub(relink, markdown)
