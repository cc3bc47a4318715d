# Which of the model files in a folder the deployed model uses, and which it ignores.
#
# Rule 1: a file is used if its kind opens it, or if a used module, pickle or configuration names
#         it. A training script that nothing imports does not count.
# Rule 2: the answer is a guess. So a file that cannot be read or parsed fails no deploy here, and a
#         path that is only partly known uses all that it may be.
from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.findings import Gain
from idunno.models.kinds.code_paths import CodePaths, imports
from idunno.models.kinds.contents import head, is_pickle, pieces
from idunno.models.kinds.files import ENTRY, walk
from idunno.models.kinds.folders import LISTED_MAX
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.interface import EXPECT
from idunno.models.kinds.repositories import CONFIG
from idunno.models.kinds.survey_cache import Section
from idunno.models.kinds.syntax_trees import per_node, tree_of
from idunno.models.kinds.unknown import NoSingleModel
from idunno.models.known import weights

NAMED_MAX: Final = 50
_PATTERNS: Final = Section[set[str]](size_max=8)
"""By the modules that have them. Several steps of a deploy search the same ones."""
_WILDCARD: Final = re.compile(r"[*?]|\[.*\]")
_BOOSTER: Final = re.compile(
    rb'^(\{\s*"learner"|\{L\0{7}\x07learner|tree\r?\nversion=|CBM1)|\0{7}(gbtree|gblinear|dart)'
)
_CONFIGURATIONS: Final = (".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".txt", "MLmodel")
_OF_TRANSFORMERS: Final = re.compile(
    r"((pytorch|tf)_model|model[._-].*(onnx|safetensors)|model\.(onnx|safetensors)|training_args|optimizer|scheduler"
    r"|rng_state|scaler\.pt).*"
)
"""Beside a config.json: the same weights in other formats, and the state of their training."""
_STEP_NAME: Final = re.compile(
    r"(?i)scal(er|ing)|encoder|vectori[sz]er|tokeni[sz]er|imputer|(preprocess|normali[sz])(?!ed)"
)
"""What is "preprocessed" or "normalized" is data."""
_PLAIN_WORDS: Final = re.compile(
    r"(?i)([\W_]|x|features?|inputs?|standard|std|robust|min|max|one|hot|tf|idf|pca|rfe(cv)?"
    r"|scaler|encoder|vectori[sz]er|imputer|selector|preprocess(or|ing))++"
)
"""They only say which step a file holds. Another word may name the target, as in price_scaler."""
_IN_PICKLES: Final = re.compile(
    rb"(?P<step>sklearn\.(preprocessing\.(?!_?label)|compose|decomposition|impute|feature_(extraction|selection)"
    rb"|kernel_approximation|random_projection)|category_encoders\.|feature_engine\.|keras[\w.]*preprocessing)[\w.]*"
    rb"|sklearn\.(?P<model>linear_model|ensemble|tree|neighbors|neural_network|naive_bayes|svm|cluster|discriminant"
    rb"|kernel_ridge|gaussian_process|mixture|isotonic|dummy|cross_decomposition|semi_supervised)"
    rb"|(?:xgboost|lightgbm|catboost)\.(?P<booster>sklearn|core.{1,4}CatBoost)|Dict(?P<dicts>Vectorizer)"
    rb"|ngram_(?P<texts>range)|feature_(?P<names>names_in_)|Column(?P<frame>Transformer)"
    rb"|(?:GaussianNB|HistGradient|dual_coef_)(?P<dense>)|sklearn\.preprocessing\._?(?P<labels>label)"
    rb"|(?P<kind>StandardScaler|MinMaxScaler|MaxAbsScaler|RobustScaler|Normalizer|PowerTransformer|QuantileTransformer"
    rb"|OneHotEncoder|OrdinalEncoder|CountVectorizer|TfidfVectorizer)",
    re.DOTALL,
)


def signs_in(path: Path) -> frozenset[str]:
    """What a pickle or a file of skops holds: the groups of _IN_PICKLES, and its steps' modules
    and classes, each after a point."""
    with suppress(InvalidArgument, OSError):  # rule 2
        if path.suffix == ".skops" or is_pickle(path):
            status = path.stat()
            return _scanned(path.resolve(), status.st_size, status.st_mtime_ns)
    return frozenset()


@lru_cache(maxsize=NAMED_MAX)
def _scanned(path: Path, *_version: int) -> frozenset[str]:
    """Several steps of a deploy ask, and a pickle may have gigabytes."""
    kinds = ("step", "kind")
    found = {(one.lastgroup or "", one[0]) for piece in pieces(path) for one in _IN_PICKLES.finditer(piece)}
    return frozenset({sign for sign, _ in found} | {f".{text.decode()}" for sign, text in found if sign in kinds})


def is_step(path: Path) -> bool:
    """Whether a model file holds only what prepares a model's input or output, such as a scaler.
    An imputer or a selector may hold an estimator, so then the name decides."""
    signs, is_named = signs_in(path), bool(_STEP_NAME.search(path.stem))
    if signs & {"model", "booster"}:
        is_named = is_named or bool(_PLAIN_WORDS.fullmatch(path.stem))
        return is_named and any(sign.startswith((".sklearn.impute", ".sklearn.feature_selection")) for sign in signs)
    return bool(signs & {"step", "labels"}) or (is_named and is_pickle(path))


def _is_part(step: Path, used: Iterable[Path]) -> bool:
    """Whether a served pipeline has such steps itself. Those of its target come after it."""
    kinds = {sign for sign in signs_in(step) if sign.startswith(".")}
    is_of_features = "labels" not in signs_in(step) and _PLAIN_WORDS.fullmatch(step.stem)
    return bool(kinds and is_of_features) and any(kinds <= signs_in(one) for one in used)


def refuse_steps(entry: str, used: Collection[Path], unused: Mapping[str, Path], otherwise: str) -> None:
    """Raises NoSingleModel if a step is among the `unused` model files. Without it the model would
    answer all the same, but wrongly."""
    if steps := [name for name, path in unused.items() if is_step(path) and not _is_part(path, used)]:
        raise NoSingleModel.outside_container(
            Gain.OWN_SERVER,
            f"{entry or 'the model'} would be served without {some_of(steps)}: load each file in a model.py, or save "
            f"them as one Pipeline (`idunno docs scripts`); if the model needs no other file, {otherwise}",
        )


def is_model_file(path: Path) -> bool:
    """Whether the file may hold a model or a fitted step."""
    try:
        return path.name.lower().endswith(weights.LOADABLE) or is_pickle(path) or bool(_BOOSTER.search(head(path, 512)))
    except OSError:  # rule 2
        return False


def files_below(folder: Path) -> dict[str, Path]:
    """The files that can be listed, by their names in the folder."""
    return {path.relative_to(folder).as_posix(): path for path in islice(walk(folder, strict=False), LISTED_MAX)}


def used_models(files: Mapping[str, Path], opened: Iterable[str]) -> dict[str, Path]:
    """The model files among `files` that are in use. `opened`: those that the kind opens."""
    models = {name for name, path in files.items() if is_model_file(path)}
    return {name: files[name] for name in used_files(files, opened, models) if name in models}


def used_files(files: Mapping[str, Path], opened: Iterable[str], wanted: set[str]) -> list[str]:
    """The files that `opened` lead to. The search ends once it has found all of `wanted`."""
    used, new = list[str](), {name for name in opened if name in files}
    while new:
        used += sorted(new)
        if wanted.issubset(used):
            break
        others = files.keys() - set(used)
        sought = [name for name in others if name in wanted or name.endswith(".py")]
        new = {found for name in new for found in _named_in(files[name], sought)}
        modules = modules_of(files, used)
        new |= others & {*modules, *_named_by_code(modules, files)}
    return used


def modules_of(files: Mapping[str, Path], first: Iterable[str]) -> dict[str, ast.Module]:
    """The modules among `first`, and those of `files` that they import."""
    found, wanted = {}, [name for name in first if name.endswith(".py")]
    seen, by_ending = set(wanted), _modules_by_ending(files)
    for name in wanted:  # grows during the loop
        with suppress(SyntaxError, ValueError, RecursionError, OSError):  # rule 2
            tree = found[name] = tree_of(files[name])
            # Any folder may be on `sys.path`, or be the package of a relative import.
            imported = {one for ending in _imported_files(tree) for one in by_ending.pop(ending, ())}
            new = [one for _, one in sorted(imported) if one not in seen]
            wanted += new
            seen.update(new)
    return found


def _modules_by_ending(files: Iterable[str]) -> dict[str, list[tuple[int, str]]]:
    """Has a/b.py, with its position, under "a/b.py" and "b.py"."""
    found = defaultdict(list)
    for position, name in enumerate(files):
        ending = name if name.endswith(".py") else ""
        while ending:
            found[ending].append((position, name))
            ending = ending.partition("/")[2]
    return found


@per_node
def _imported_files(tree: ast.Module) -> set[str]:
    return {file for module in imports(tree) for file in module_files(module)}


def module_files(module: str) -> list[str]:
    """The files that an import of a/b may run."""
    path = PurePosixPath(module)
    return [f"{one}{end}" for one in (path, *path.parents[:-1]) for end in (".py", "/__init__.py")]


def ignored_warning(folder: Path, used: Collection[Path], entry: str, *, is_bare: bool = False) -> list[str]:
    """The warning about the other model files in a deployed folder, if there are any. `is_bare`:
    the model says nothing of its input's preparation. Raises NoSingleModel."""
    served = {path.name for path in used}
    has_gguf, is_repository = any(name.lower().endswith(".gguf") for name in served), (folder / CONFIG).is_file()

    def is_variant(path: Path) -> bool:
        if path.suffix.lower() == ".gguf":
            return has_gguf  # its kind announces the choice
        if path.name == "saved_model.pb":
            return path.name in served and path.parent.name.isdecimal()  # an earlier version
        return bool(_OF_TRANSFORMERS.fullmatch(path.name)) and (is_repository or (path.parent / CONFIG).is_file())

    targets = {path.resolve() for path in used}
    models = {name: path for name, path in files_below(folder).items() if is_model_file(path) and path.exists()}
    names = [name for name, path in models.items() if path.resolve() not in targets and not is_variant(path)]
    if not names:
        return []
    if is_bare and not (folder / ENTRY).is_file():  # the files of a stored version stay that version
        alone = next((str(path) for path in used if path.name == entry), "")
        how = f"give its own path, {alone}" if alone else f"name that file in {IGNORE}"
        refuse_steps(entry, used, {name: models[name] for name in names}, how)
    why = f"{entry} does not seem to load" if entry.endswith(".py") else f"{entry or 'the model'} is served without"
    return [
        f"warning: {why} {some_of(names, NAMED_MAX)}: to chain several files, load each in a model.py, or save them "
        f"as one Pipeline (`idunno docs scripts`); {EXPECT}"
    ]


def _named_in(path: Path, names: Collection[str]) -> Iterator[str]:
    """Those of `names` that a pickle or a configuration mentions."""
    with suppress(InvalidArgument, OSError):  # rule 2
        if path.name.endswith((*_CONFIGURATIONS, ".skops")) or is_pickle(path):
            signs = [(name, sign) for name in names for sign in _signs(name)]
            for piece in pieces(path):
                yield from (name for name, sign in signs if sign in piece)


def _signs(name: str) -> list[bytes]:
    """A file's name, or a module's as new pickles, old pickles and skops write it."""
    if not name.endswith(".py"):
        return [posixpath.basename(name).encode(errors="replace")]
    module = name.removesuffix(".py").removesuffix("/__init__").replace("/", ".").encode(errors="replace")[:255]
    return [b"\x8c%c%b" % (len(module), module), b"c%b\n" % module, b'"__module__": "%b"' % module]


def _named_by_code(modules: Mapping[str, ast.Module], files: Mapping[str, Path]) -> Iterator[str]:
    names, key = FileNames(files), tuple((name, files[name]) for name in modules)
    for path in _PATTERNS.get(key, lambda: _patterns_in(CodePaths(modules))):
        yield from names.matching(path) or names.matching(f"*/{path}")  # its start may be wrong, as after `chdir`


def _patterns_in(code: CodePaths) -> set[str]:
    # Without a letter, and without the model's folder, a pattern such as "*.*" says nothing.
    paths = {posixpath.normpath(path) for path in code.passed() if re.search(r"^[^\[]*\w|^\.(/|$)", path)}
    paths |= {"*"} if "." in paths else set()
    complete = set(map(posixpath.basename, paths))
    # A name may reach a library in ways that are not followed.
    paths |= {word for word in code.words() if re.search(r".\.\w", word) and posixpath.basename(word) not in complete}
    return paths


def _matches(names: list[str], pattern: str) -> list[str]:
    parts = _WILDCARD.split(pattern)
    first, last = parts[0], parts[-1]
    return [name for name in names if name.startswith(first) and name.endswith(last) and fnmatchcase(name, pattern)]


class FileNames:
    """Names to match many patterns against. Most strings of a program are no paths at all."""

    def __init__(self, names: Collection[str]) -> None:
        self._names = names
        self._text = "\0".join(names)
        self._characters = {*self._text, *"*?/"}
        self._containing: dict[str, list[str]] = {}

    def matching(self, path: str) -> list[str]:
        """The files that the pattern names, or that are in a folder that it names."""
        if "[" not in path and not self._characters.issuperset(path):
            return []
        parts = [part.strip("/") for part in _WILDCARD.split(path)]
        if not all(map(self._with_part, parts)):
            return []
        names = min(map(self._with_part, parts), key=len)
        for part in parts:  # a pattern's compilation takes far longer
            names = [name for name in names if part in name]
        if not names:
            return []
        patterns = {start + end for start in (path, path.removeprefix("*/")) for end in ("", "/*")}
        found = {path}.union(*(_matches(names, pattern) for pattern in patterns))
        return [name for name in names if name in found]

    def _with_part(self, part: str) -> list[str]:
        if part not in self._containing:
            self._containing[part] = [name for name in self._names if part in name] if part in self._text else []
        return self._containing[part]
