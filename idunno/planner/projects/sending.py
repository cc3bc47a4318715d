# Which files of a discovered project are sent.
#
# Rule 1: data, notebooks, tests and build files are sent only if the app names them.
# Rule 2: all else is sent, since a library may open it, unless private_files.py keeps it back.
from __future__ import annotations

import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models import model_toml
from idunno.models.findings import Finding, Kind
from idunno.models.kinds.code_paths import CodePaths
from idunno.models.kinds.files import ENTRY, FILES_MAX, made_file, model_file, whole
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.usage import FileNames, is_model_file
from idunno.models.known.credential_files import CONFIGURATION
from idunno.models.known.store_layouts import folder_stores_in
from idunno.planner.projects.folder import HIDDEN, TESTS, Folder, joined, parents
from idunno.planner.projects.private_files import DATA, PAGES, private_files

PLACEHOLDER: Final = ".keep"
PLACEHOLDERS_MAX: Final = 50
SMALL_BYTES_MAX: Final = 10_000_000
"""A lookup table, rather than training data."""
_WRITTEN: Final = re.compile(r"^(?!.*static/)(.*/)?(uploads?|logs?)/|\.log$")
"""An app names these by a pattern because it writes them."""
_UNLESS_NAMED: Final = {
    "tests": TESTS,
    "notebooks": re.compile(r"\.ipynb$"),
    "logs and training runs": re.compile(r"(^|/)(mlruns|mlartifacts|wandb|catboost_info|lightning_logs)/|\.log$"),
    "build files": re.compile(
        r"(?i)(^|/)((docker|container|proc|pip|make|jenkins)file|(docker-)?compose|pylock|pyproject)([.-](?!py$)[^/]*)?$"
        r"|\.(lock|sh|tf|pyc)$"
    ),
    "data that the app does not name": DATA,
}


def named_files(folder: Folder, modules: Sequence[str], code: CodePaths, variables: Sequence[str]) -> set[str]:
    """The app's modules, and the files that they, their configuration or `variables` name."""
    own = {one for name in modules for one in parents(name)}
    certain, passed, words = code.certain(), code.passed(), code.words()
    patterns = {path for path in certain | passed if "*" in path or (path in certain and path in passed)}
    patterns |= {"nltk_data", *(("mlruns", "mlartifacts") if re.search("(runs|models):/", " ".join(words)) else ())}
    patterns |= (given := _words(variables)) & folder.folders
    words |= certain | passed | given
    words |= {word.removeprefix("file:").partition("?")[0] for word in words}  # a URI of SQLite
    found, read = {*modules, *{model_toml.NAME} & folder.files.keys()}, set[str]()
    found |= _small_files(folder, modules, words, certain)
    names = FileNames(folder.files)
    while True:
        ends = {word.replace("\\", "/").rpartition("/")[2].lower() for word in words}
        found |= _store_files(folder, words)
        found |= {name for name in folder.files if posixpath.basename(name).lower() in ends}
        for pattern in {re.sub(r"^([.*]*/)+", "", joined(one)) for one in patterns} - own:
            if re.search(r"^[^\[]*\w", pattern) and pattern.removesuffix("/*") not in own:
                found.update(name for name in names.matching(f"*/{pattern}") if not _WRITTEN.search(name))
        if not (new := {name for name in found - read if name.endswith(CONFIGURATION)}):
            return found
        read |= new
        words = _words([folder.text(name) for name in new])
        patterns = {word for word in words if "/" in word} & folder.folders


def _small_files(folder: Folder, modules: Sequence[str], words: set[str], opened: set[str]) -> set[str]:
    """Those that are named in part: the code or a library adds the suffix, or reads a package."""
    stems = {posixpath.basename(word) for word in words}
    suffixes = {word.lstrip("*.") for word in words}
    packages = tuple(f"/{word.replace('.', '/')}" for word in words if re.fullmatch(r"\w+(\.\w+)+", word))
    found = set()
    for name, path in folder.files.items():
        stem, _, suffix = name.rpartition(".")
        is_composed = suffix in suffixes and (posixpath.basename(stem) in stems or f"{stem}.py" in modules)
        is_shelf = suffix == "db" and stem in opened
        is_named = is_composed or is_shelf or f"/{posixpath.dirname(name)}".endswith(packages)
        if is_named and not _WRITTEN.search(name) and path.stat().st_size <= SMALL_BYTES_MAX:
            found.add(name)
    return found


def _store_files(folder: Folder, words: set[str]) -> set[str]:
    """Those of each store whose folder is named. Chroma without its database is silently empty."""
    ends = {posixpath.basename(word.rstrip("/")) for word in words}
    entries = defaultdict[str, set[str]](set)
    for path in (*folder.files, *folder.folders):
        parent, _, name = path.rpartition("/")
        if parent and posixpath.basename(parent) in ends:
            entries[parent].add(name)
    members = {
        f"{parent}/{name}" for parent, names in entries.items() for store in folder_stores_in(names) for name in store
    }
    return {name for name in folder.files if not members.isdisjoint((name, *parents(name)))} if members else set()


def _words(texts: Sequence[str]) -> set[str]:
    """What may be paths in settings of any format."""
    words = {word for text in texts for word in re.findall(r"[\w./ ()-]+", text) + text.split()}
    return {joined(word.strip()) for word in words}


def choose_files(folder: Folder, named: set[str], *, only_named: bool) -> tuple[list[ModelFile], dict[str, str]]:
    """The files to send, and why the others stay. Raises InvalidArgument, OSError."""
    reasons = {name: _why_not(folder, name, name in named, only_named) for name in folder.files if name != ENTRY}
    wanted = {name: folder.files[name] for name, why in reasons.items() if not why}
    if len(wanted) <= FILES_MAX or only_named:
        reasons |= private_files(folder.root, wanted, lambda: named)
    sent = [name for name, why in reasons.items() if not why]
    if len(sent) > FILES_MAX:
        if not only_named:
            return choose_files(folder, named | {name for name in sent if name.endswith(".py")}, only_named=True)
        raise _too_many(folder, sent, "files")
    for name in sent:
        if name in named:
            whole(folder.files[name])
    files = [model_file(folder.files[name], name) for name in sent]
    return files, {name: why for name, why in reasons.items() if why}


def check_module_count(folder: Folder) -> None:
    """Raises InvalidArgument if `choose_files` would, whatever the app names. To find out what it
    names takes longest in just these projects."""
    modules = [name for name in folder.files if name.endswith(".py")]
    if len(modules) > FILES_MAX:
        sent = [name for name in modules if not _why_not(folder, name, is_named=False, only_named=False)]
        if len(sent) > FILES_MAX:
            raise _too_many(folder, sent, "Python files")


def _too_many(folder: Folder, sent: Sequence[str], what: str) -> InvalidArgument:
    counts = Counter("/".join(name.split("/")[:-1][:2]) or "." for name in sent).most_common(3)
    return InvalidArgument(
        f"{folder.root} has {len(sent):,} {what} to send, and a model may have {FILES_MAX}; most are in "
        f"{', '.join(f'{name}/ ({count:,})' for name, count in counts)}: name what it does not need in {IGNORE}"
    )


def placeholders(folder: Folder, sent: Collection[str], code: CodePaths) -> list[ModelFile]:
    """An empty file for each folder that would be missing, and that the app may write to."""
    words = {part for word in code.words() for part in re.split(r"[/\\]", word)} | {"logs", "uploads", "instance"}
    ignored = {name[:-1] for name, why in folder.skipped.items() if why == IGNORE and name.endswith("/")}
    missing = (folder.folders | ignored) - {one for name in sent for one in parents(name)}
    names = sorted(name for name in missing if posixpath.basename(name) in words and not TESTS.search(f"{name}/"))
    return [made_file(f"{name}/{PLACEHOLDER}", b"") for name in names[: min(PLACEHOLDERS_MAX, FILES_MAX - len(sent))]]


def unsent(left_out: Mapping[str, str], code: CodePaths) -> Iterator[Finding]:
    """On the files that the code names, and does not get."""
    parts = {part for word in code.words() for part in word.split("/") if "." in word}
    for name, why in left_out.items():
        if posixpath.basename(name.rstrip("/")) in parts and ".env" not in name and why != IGNORE:
            text = f"the code names {name}, which is left out ({why}): `!{name}` in {IGNORE} sends it"
            yield Finding(Kind.MISSING_FILE, "", text, subject=name)


def _why_not(folder: Folder, name: str, is_named: bool, only_named: bool) -> str:
    if folder.ignore.sends(name):
        return ""
    if not (is_named or PAGES.search(name) or re.fullmatch(r"wheels/.*\.whl", name)):
        why = next((why for why, pattern in _UNLESS_NAMED.items() if pattern.search(name)), "")
        if why.startswith("data") and is_model_file(folder.files[name]) and "model" in name.lower():
            why = ""
        if why or only_named:
            return why or "not named by the app"
    return ""


def summary(left_out: Mapping[str, str], sent: Collection[str]) -> Iterator[str]:
    """For each reason, the first names. A folder stands for its files if none of them is sent."""
    kept, groups = {one for name in sent for one in parents(name)}, dict[str, dict[str, None]]()
    for name, why in left_out.items():
        if why != HIDDEN or not re.search(r"(^|/)(\.git\w*|\.DS_Store|\.idunnoignore|__\w+)/?$", name):
            shown = next((f"{one}/" for one in reversed(parents(name)) if one not in kept), name)
            groups.setdefault(why, {})[shown] = None
    return (f"{some_of(list(names), 4)} ({why})" for why, names in groups.items())
