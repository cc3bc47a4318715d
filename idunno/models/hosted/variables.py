"""The rules for the environment variables of a model, secret or not."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from idunno.base.errors import InvalidArgument

VARIABLES_MAX: Final = 200
BYTES_MAX: Final = 32 * 1024
"""Of one secret, one .env file, or a version's plain variables. A certificate chain fits."""
LINE_LENGTH_MAX: Final = 8000
"""Of a command."""
_VARIABLE: Final = re.compile(r"\$(?:([A-Za-z_]\w*)|\{(\w+)(?::?[-=]([^}]*))?\})")
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,127}")
_RESERVED: Final = re.compile(r"HOME|TMPDIR|IDUNNO_.*")
READ_AT_START: Final = re.compile(r"LD_.*|PYTHON(PATH|HOME|HASHSEED|UTF8)|(OMP|MKL|OPENBLAS)_NUM_THREADS")
"""The interpreter or NumPy has read these before a model's variables are set."""
COMPOSE_COMMAND: Final = "COMPOSE_SERVICE_COMMAND"
COMPOSE_BUILD: Final = "COMPOSE_BUILD_DIGEST"
"""The secrets of a version whose command or build arguments have private values."""


def is_settable(name: str) -> bool:
    return bool(_NAME.fullmatch(name)) and not _RESERVED.fullmatch(name)


def check_name(name: str) -> str:
    """Raises InvalidArgument. It quotes no invalid name, which may be a misplaced value."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidArgument(
            "the name of a variable or secret has up to 128 letters, digits and _ . -, and begins with a letter "
            "or _: write it as DATABASE_URL"
        )
    if _RESERVED.fullmatch(name):
        raise InvalidArgument(f"{name} is reserved, as are HOME, TMPDIR and all IDUNNO_ variables: use another name")
    return name


def checked_variables(variables: Mapping[str, object]) -> dict[str, str]:
    """The variables, sorted by name. Raises InvalidArgument, which quotes no value."""
    checked = {}
    for name in sorted(map(check_name, variables)):
        if not isinstance(value := variables[name], str):
            raise InvalidArgument(f"the value of {name} is not a string: put it in quotes")
        if re.search(r"[\0\ud800-\udfff]", value):
            raise InvalidArgument(f"the value of {name} is not text: encode it, for example as Base64")
        checked[name] = value
    size = sum(len(name) + len(value.encode()) for name, value in checked.items())
    if len(checked) > VARIABLES_MAX or size > BYTES_MAX:
        raise InvalidArgument(
            f"the variables have {size:,} bytes, and there are {len(checked):,}: "
            f"use at most {BYTES_MAX:,} bytes and {VARIABLES_MAX} variables"
        )
    return checked


def expanded(word: str, variables: Mapping[str, str]) -> str:
    """The word with the values of `$NAME` and `${NAME:-DEFAULT}`. Unknown variables stay."""

    def value(found: re.Match[str]) -> str:
        default = found[0] if found[3] is None else found[3]
        return variables.get(found[1] or found[2], default)

    return _VARIABLE.sub(value, word)[:LINE_LENGTH_MAX]
