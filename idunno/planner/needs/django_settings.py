"""Reads Django's settings: the files and servers in `DATABASES`, and static files. Nothing is run.

Rule 1: the settings are followed in their order, with the deployment's variables, since most
        projects replace a default of SQLite somewhere.
Rule 2: where a condition is not known, both branches count.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, TypeGuard

from idunno.models.kinds.code_paths import UNKNOWN
from idunno.models.kinds.syntax_trees import nodes_of, tree_of, walk
from idunno.planner.needs.code import BY_FILE, Call, Code, dotted, named_calls
from idunno.planner.needs.values import AppValues, argument_of, name_in
from idunno.planner.projects.folder import TEXT_BYTES_MAX, joined, parents

SETTINGS_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
_URL_VARIABLE: Final = "DATABASE_URL"
_ENGINES: Final = ("sqlite3", "spatialite")
_SQLITE_URL: Final = re.compile(r"(?:sqlite|spatialite):///([^?]+)")
_SERVER_URL: Final = re.compile(r"(\w+)://(?:.*@)?[^/:@]*(?::([0-9]+))?")
_READS_VARIABLE: Final = re.compile(r"(os\.)?(getenv|environ\.get)|env(\.(str|bool|path))?|(decouple\.)?config")
_READS_URL: Final = re.compile(r"dj_database_url\.config|env\.(db|db_url|dj_db_url)")
_PARSES_URL: Final = re.compile(r"dj_database_url\.parse|.*\.db_url_config")
_REMOTE_STORAGE: Final = re.compile(r"(?i)^storages\.|s3|azure|gcloud|google|cloudinary|minio")
_REMOTE_URL: Final = re.compile(r"^(https?:)?//")
_RUNS_TESTS: Final = r"sys\.argv\[.*\] \[?'test'\]?"
_RETURNED: Final = "return"
"""Among a function's names, where no variable can have it."""
_FALSE_WORDS: Final = ("", "0", "false", "no", "off")

type Values = list[object]
"""What an expression may be: constants, dicts of Values, and `...` for what is not known. A string
has UNKNOWN for each part that is not."""


def sqlite_files(code: Code, environment: Mapping[str, str]) -> Iterator[tuple[str, list[str]]]:
    """The settings module, with the paths that its SQLite databases may have. `environment`: with
    UNKNOWN as the value of a secret. Raises OSError."""
    for module in _settings_modules(code, environment)[:1] if code.importers("django") else ():
        files = filter(_may_be_file, _databases(code, module, environment))
        yield module, [path for database in files for path in _strings(database.get("NAME", []))]


class ServerSettings(NamedTuple):
    """What a settings module says on a database server."""

    module: str
    engine: str
    port: int  # 0: the engine's usual one, or it is not known


def server_settings(code: Code, environment: Mapping[str, str]) -> Iterator[ServerSettings]:
    """None if the app may use SQLite instead. `environment`: as above. Raises OSError."""
    for module in _settings_modules(code, environment)[:1] if code.importers("django") else ():
        databases = _databases(code, module, environment)
        for database in () if any(map(_may_be_file, databases)) else databases:
            written = [str(one) for one in database.get("PORT", [])]
            port = next((int(one) for one in written if re.fullmatch("[0-9]{1,5}", one) and int(one) < 65536), 0)
            yield from (ServerSettings(module, engine, port) for engine in _strings(database.get("ENGINE", [])))


def _databases(code: Code, module: str, environment: Mapping[str, str]) -> list[dict[str, Values]]:
    settings = _dicts(_Settings(code, module, environment).names.get("DATABASES", []))
    return list(_dicts(one for by_alias in settings for values in by_alias.values() for one in values))


def _may_be_file(database: Mapping[str, Values]) -> bool:
    return any(engine.endswith(_ENGINES) for engine in _strings(database.get("ENGINE", [])))


class StaticSettings(NamedTuple):
    """What a settings module says on static files."""

    module: str
    may_have_root: bool
    may_debug: bool
    may_use_finders: bool  # WhiteNoise then reads the apps' own folders
    may_be_remote: bool  # `collectstatic` uploads them, or pages name another host
    words: frozenset[str]  # all its strings, since lists such as MIDDLEWARE are not followed


def static_settings(code: Code, environment: Mapping[str, str]) -> StaticSettings | None:
    """Of the first module that the app may use. `environment`: as above. Raises OSError."""
    if not (modules := _settings_modules(code, environment)):
        return None
    names = _Settings(code, modules[0], environment).names
    constants = (node.value for tree in _trees_from(code, modules[0]).values() for node in nodes_of(tree, ast.Constant))
    storages = [one for entries in _dicts(names.get("STORAGES", [])) for one in _dicts(entries.get("staticfiles", []))]
    backends = [*names.get("STATICFILES_STORAGE", []), *(one for each in storages for one in each.get("BACKEND", []))]
    debug = names.get("DEBUG", [False])
    return StaticSettings(
        modules[0],
        may_have_root=any(names.get("STATIC_ROOT", [])),
        may_debug=any(map(_is_true, debug)),
        may_use_finders=any(map(_is_true, names.get("WHITENOISE_USE_FINDERS", debug))),
        may_be_remote=_any_match(_REMOTE_STORAGE, backends) or _any_match(_REMOTE_URL, names.get("STATIC_URL", [])),
        words=frozenset(one for one in constants if isinstance(one, str)),
    )


def _any_match(pattern: re.Pattern[str], values: Values) -> bool:
    return any(isinstance(one, str) and pattern.search(one) for one in values)


def default_settings(code: Code) -> list[str]:
    """The dotted names that the code gives the variable if it is not set."""
    return [name for call in _defaults(code) for name in code.strings(call.argument(1))]


def _defaults(code: Code) -> list[Call]:
    calls = code.calls(r".*environ\.setdefault")
    return [call for call in calls if SETTINGS_VARIABLE in code.strings(call.argument(0))]


def _settings_modules(code: Code, environment: Mapping[str, str]) -> list[str]:
    """Those that the variable may name, or else all that have the setting."""
    defaults, names = _defaults(code), default_settings(code)
    if environment.get(SETTINGS_VARIABLE, UNKNOWN) != UNKNOWN:
        names = [environment[SETTINGS_VARIABLE]]
    places = dict.fromkeys(place for call in defaults for place in parents(call.file)) or [""]
    if named := list(filter(None, (_module(code, places, name) for name in dict.fromkeys(names)))):
        return named
    return [name for name, tree in code.trees.items() if any(one.id == "DATABASES" for one in nodes_of(tree, ast.Name))]


def _module(code: Code, places: Iterable[str], name: str) -> str:
    """The file of a dotted name, below the first of these folders that has it; "" if none has."""
    paths = (joined(place, *name.split(".")) for place in places)
    return next((one for path in paths for one in (joined(path, "__init__.py"), f"{path}.py") if one in code.files), "")


def _imported(code: Code, module: str, node: ast.ImportFrom) -> str:
    places = parents(module)
    return _module(code, places[node.level - 1 : node.level] if node.level else places, node.module or "")


def _trees_from(code: Code, first: str) -> dict[str, ast.Module]:
    """Of a module and its imports. A variable may name one that `code` lacks."""
    trees, modules = {}, [first]
    for module in modules:  # grows during the loop
        trees[module] = code.trees.get(module) or _parsed(code, module)
        imported = (_imported(code, module, node) for node in nodes_of(trees[module], ast.ImportFrom))
        modules += [one for one in dict.fromkeys(imported) if one and one not in modules]
    return trees


def _parsed(code: Code, module: str) -> ast.Module:
    path = code.files[module]
    try:
        return tree_of(path) if path.stat().st_size <= TEXT_BYTES_MAX else ast.Module([], [])
    except SyntaxError, ValueError, RecursionError:  # the app's start reports that
        return ast.Module([], [])


class _Lookup(NamedTuple):
    """An expression that reads an environment variable."""

    variable: str
    default: ast.expr | None


def _lookup_in(node: ast.expr) -> _Lookup | None:
    """As `os`, django-environ, environs and python-decouple write it."""
    match node:
        case ast.Subscript(owner, ast.Constant(str(variable))) if name_in(owner) == "environ":
            return _Lookup(variable, None)
        case ast.Call(function, [ast.Constant(str(variable)), *_]) if _READS_VARIABLE.fullmatch(dotted(function)):
            unset = ast.Constant(None) if dotted(function).endswith(("getenv", "environ.get")) else None
            return _Lookup(variable, argument_of(node, 1, "default") or unset)
    return None


class _Paths(AppValues):
    """Also knows the variables that are part of a path or a URL."""

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        match node:  # as django-environ's Path is used
            case ast.BinOp(path, ast.Sub(), ast.Constant(int(levels))) if 0 < levels < 10:
                return [posixpath.normpath(one + "/.." * levels) for one in self._values(path) if BY_FILE in one]
            case ast.Call(ast.Attribute(ast.Name(name) as path, "path") | (ast.Name(name) as path), [part]):
                if name.isupper():
                    return self._values(ast.BinOp(path, ast.Div(), part))
        if (lookup := _lookup_in(node)) is None:
            return super()._evaluate(node)
        if lookup.variable in self._variables:
            return [self._variables[lookup.variable]]
        return self._values(lookup.default) if lookup.default else []


class _Settings:
    """The names that a settings module has at its end."""

    def __init__(self, code: Code, module: str, environment: Mapping[str, str]) -> None:
        self.names: dict[str, Values] = {}
        self._code, self._environment, self._unread = code, environment, _trees_from(code, module)
        self._paths = _Paths({f"{BY_FILE}/{name}": tree for name, tree in self._unread.items()}, environment, ())
        self._called = {call: name for tree in self._unread.values() for call, name in named_calls(tree)}
        self._functions: dict[str, tuple[str, ast.FunctionDef]] = {}
        self._follow_module(module, is_sure=True)

    def _follow_module(self, module: str, *, is_sure: bool) -> None:
        if (tree := self._unread.pop(module, None)) is not None:
            self._follow(module, tree.body, is_sure=is_sure)

    def _follow(self, module: str, statements: Sequence[ast.stmt], *, is_sure: bool) -> bool:
        """Returns whether they end their function. `is_sure`: they run whatever the unknown
        conditions are."""
        for statement in statements:
            match statement:
                case ast.ImportFrom():
                    self._follow_module(_imported(self._code, module, statement), is_sure=is_sure)
                case ast.If(test, body, otherwise):
                    blocks = self._branches(test, body, otherwise)
                    returns = [self._follow(module, one, is_sure=is_sure and len(blocks) == 1) for one in blocks]
                    if returns and all(returns):
                        return True
                case ast.Match(_, cases):
                    self._follow(module, [one for case in cases for one in case.body], is_sure=False)
                case ast.Try(body, handlers):
                    self._follow(module, body, is_sure=is_sure)
                    if self._may_raise(module, body):
                        self._follow(module, [one for handler in handlers for one in handler.body], is_sure=False)
                case ast.ClassDef(body=body):  # as in django-configurations
                    self._follow(module, body, is_sure=False)
                case ast.FunctionDef(name):
                    self._functions[name] = module, statement
                case ast.Return(ast.expr() as value):
                    self.names[_RETURNED] = [*self.names.get(_RETURNED, []), *self._values(value)]
                    return True
                case ast.Assign(targets, value):
                    values = self._values(value)
                    for target in targets:
                        self._assign(target, values, is_sure=is_sure)
                case ast.AnnAssign(target, value=ast.expr() as value):
                    self._assign(target, self._values(value), is_sure=is_sure)
                case ast.Expr(ast.Call(ast.Attribute(owner, "update"), arguments, keywords)):
                    for entries in _dicts(self._values(ast.Call(ast.Name("dict"), arguments, keywords))):
                        _update(_dicts(self._values(owner)), entries, is_sure=is_sure)
                case ast.Expr(ast.Call(ast.Attribute(ast.Name("django_heroku" | "django_on_heroku"), "settings"))):
                    if _URL_VARIABLE in self._environment:
                        self.names["DATABASES"] = [{"default": [_database_at(self._environment[_URL_VARIABLE])]}]
        return False

    def _may_raise(self, module: str, statements: Sequence[ast.stmt]) -> bool:
        """Whether they need a module that the project lacks, or a variable that is not set."""
        nodes = [node for statement in statements for node in walk(statement)]
        lookups = filter(None, (_lookup_in(node) for node in nodes if isinstance(node, ast.expr)))
        is_unset = any(one.default is None and one.variable not in self._environment for one in lookups)
        imports = (node for node in nodes if isinstance(node, ast.ImportFrom))
        return is_unset or not all(_imported(self._code, module, node) for node in imports)

    def _result(self, name: str) -> Values:
        """Of one of the settings' functions, without its arguments."""
        outer, self.names = self.names, self.names | {_RETURNED: []}
        module, function = self._functions.pop(name)  # so that a recursion ends
        self._follow(module, function.body, is_sure=True)
        self._functions[name] = module, function
        returned, self.names = self.names[_RETURNED], outer
        return returned or [...]

    def _assign(self, target: ast.expr, values: Values, *, is_sure: bool) -> None:
        match target:
            case ast.Name(name):
                _update([self.names], {name: values}, is_sure=is_sure)
            case ast.Subscript(owner, ast.Constant(str(key))):
                _update(_dicts(self._values(owner)), {key: values}, is_sure=is_sure)

    def _values(self, node: ast.expr) -> Values:
        if isinstance(node, ast.Call) and (urls := self._urls(node)):
            return [_database_at(url) for url in urls]
        if lookup := _lookup_in(node):
            return self._looked_up(lookup)
        match node:
            case ast.Constant(value):
                return [value]
            case ast.Name(name) if name in self.names:
                return self.names[name]
            case ast.Dict(keys, values):
                return [self._dict(zip(keys, values, strict=True))]
            case ast.Call(ast.Name("dict"), others, keywords):
                named = [(ast.Constant(one.arg) if one.arg else None, one.value) for one in keywords]
                return [self._dict([*((None, one) for one in others), *named])]
            case ast.BinOp(left, ast.BitOr(), right):
                return [self._dict([(None, left), (None, right)])]
            case ast.Subscript(owner, key):
                return self._entries(owner, key) or [...]
            case ast.Call(ast.Attribute(owner, "get"), [key, *_]) if entries := self._entries(owner, key):
                return entries
            case ast.Call(ast.Name(name), [], []) if name in self._functions:
                return self._result(name)
            case ast.IfExp(test, body, otherwise):
                return [one for branch in self._branches(test, body, otherwise) for one in self._values(branch)]
            case ast.BoolOp(operator, [first, *others]):
                rest = ast.BoolOp(operator, others) if others[1:] else others[0]
                branches = (first, rest) if isinstance(operator, ast.Or) else (rest, ast.Constant(False))
                return [one for branch in self._branches(first, *branches) for one in self._values(branch)]
            case ast.UnaryOp(ast.Not(), operand):
                return list(self._branches(operand, False, True))
            case ast.Compare(left, [operator], [right]):
                return self._compared(left, operator, right)
            case ast.Call(ast.Attribute(text, "lower" | "strip" as method), []):
                return [getattr(one, method)() if isinstance(one, str) else one for one in self._values(text)]
            case ast.Call(ast.Attribute(text, "startswith"), [ast.Constant(str(start))]):
                return [one.startswith(start) if _is_known_text(one) else ... for one in self._values(text)]
            case ast.Call(ast.Name("all" | "any" as name), [ast.List(tests) | ast.Tuple(tests)]) if tests:
                return self._values(ast.BoolOp(ast.And() if name == "all" else ast.Or(), [*tests, tests[-1]]))
            case ast.Call(ast.Name("bool" | "int" | "str"), [value]):
                return self._values(value)
        return [one for one in self._paths.values(node) if one != UNKNOWN] or [...]

    def _entries(self, owner: ast.expr, key: ast.expr) -> Values:
        """All of them if the key is not known."""
        keys = self._values(key)
        is_known = ... not in keys and UNKNOWN not in keys
        items = (item for entries in _dicts(self._values(owner)) for item in entries.items())
        return [one for name, values in items if name in keys or not is_known for one in values]

    def _looked_up(self, lookup: _Lookup) -> Values:
        if lookup.variable in self._environment:
            return [self._environment[lookup.variable]]
        return self._values(lookup.default) if lookup.default else [...]

    def _urls(self, call: ast.Call) -> Values:
        """Those of a call that makes a database's settings from a URL; [] for other calls."""
        name = self._called.get(call, "")
        if _PARSES_URL.fullmatch(name) and (url := argument_of(call, 0, "url")):
            return self._values(url)
        cast = argument_of(call, None, "cast")
        if (
            _READS_URL.fullmatch(name)
            or _READS_URL.fullmatch(dotted(call.func))
            or (cast is not None and re.search("url|parse", dotted(cast)))
        ):
            variable = _strings(self._values(argument_of(call, 0, "env", "var") or ast.Constant(_URL_VARIABLE)))
            default = argument_of(call, 1, "default") or ast.Constant(None)
            return self._looked_up(_Lookup(variable[0] if variable else "", default))
        return []

    def _dict(self, items: Iterable[tuple[ast.expr | None, ast.expr]]) -> dict[str, Values]:
        entries: dict[str, Values] = {}
        for key, value in items:
            if key is None:  # as in {**other}
                entries |= next(_dicts(self._values(value)), {})
            elif isinstance(key, ast.Constant):
                entries[str(key.value)] = self._values(value)
        return entries

    def _compared(self, left: ast.expr, operator: ast.cmpop, right: ast.expr) -> Values:
        is_negated = isinstance(operator, ast.NotEq | ast.IsNot | ast.NotIn)
        if re.fullmatch(_RUNS_TESTS, f"{ast.unparse(left)} {ast.unparse(right)}"):
            return [is_negated]
        match operator, self._values(left):
            case ast.In() | ast.NotIn(), [str(variable)] if name_in(right) == "environ":
                return [(variable in self._environment) != is_negated]
            case ast.In() | ast.NotIn(), ["test" | "pytest"]:  # in the command line, or among the modules
                return [is_negated]
            case ast.In() | ast.NotIn(), [value] if isinstance(right, ast.Tuple | ast.List | ast.Set):
                others = [one for element in right.elts for one in self._values(element)]
            case ast.In() | ast.NotIn(), [str(part)]:
                return [(part in one) != is_negated if _is_known_text(one) else ... for one in self._values(right)]
            case ast.Eq() | ast.NotEq() | ast.Is() | ast.IsNot(), [value] if len(others := self._values(right)) == 1:
                pass
            case _:
                return [...]
        is_known = others == [None] or UNKNOWN not in "".join(_strings([value, *others]))
        return [(value in others) != is_negated] if is_known and ... not in (value, *others) else [...]

    def _branches[T](self, test: ast.expr, if_true: T, if_false: T) -> list[T]:
        """Those that may be taken."""
        values = self._values(test)
        truths = {True, False} if ... in values else set(map(_is_true, values))
        return [branch for truth, branch in ((True, if_true), (False, if_false)) if truth in truths]


def _is_known_text(value: object) -> TypeGuard[str]:
    return isinstance(value, str) and UNKNOWN not in value


def _is_true(value: object) -> bool:
    """A variable is read as the libraries cast it."""
    return value.lower() not in _FALSE_WORDS if isinstance(value, str) else bool(value)


def _database_at(url: object) -> dict[str, Values]:
    """Without a URL it is empty, so that an `update` changes nothing."""
    if isinstance(url, str) and (found := _SQLITE_URL.match(url)):
        return {"ENGINE": [_ENGINES[0]], "NAME": [found[1]]}
    if isinstance(url, str) and (found := _SERVER_URL.match(url)):
        return {"ENGINE": [found[1]], "NAME": [...], "PORT": [found[2]]}
    return {"ENGINE": [...], "NAME": [...]} if url else {}


def _update(dicts: Iterable[dict[str, Values]], entries: Mapping[str, Values], *, is_sure: bool) -> None:
    for one in dicts:
        one |= {key: values if is_sure else [*one.get(key, []), *values] for key, values in entries.items()}


def _dicts(values: Iterable[object]) -> Iterator[dict[str, Values]]:
    return (one for one in values if isinstance(one, dict))


def _strings(values: Values) -> list[str]:
    return [one for one in values if isinstance(one, str)]
