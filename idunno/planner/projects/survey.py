"""The survey: what one deploy has read of its project. All of its plans share it.

A `Folder` keeps its texts and syntax trees, and the results of `per_folder` functions. A survey
keeps the folders, and ends with its deploy, so the next deploy sees every change."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from functools import wraps
from typing import Concatenate, Final, Protocol, cast

from idunno.models.kinds.survey_cache import CURRENT, SurveyCache

FACTS_MAX: Final = 20_000
"""Of one folder. Further ones are computed each time."""


class Surveyed(Protocol):
    """A `Folder`, whose module would slow `import idunno`."""

    facts: dict[Hashable, object]


@contextmanager
def surveying() -> Iterator[None]:
    """A new survey for this block, and for the tasks and threads that inherit its context."""
    survey = SurveyCache()
    token = CURRENT.set(survey)
    try:
        yield
    finally:
        survey.close()
        CURRENT.reset(token)


def in_this_survey[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """The function for `in_thread`, which gives it a new context."""
    survey = CURRENT.get()

    def joined(*args: P.args, **kwargs: P.kwargs) -> T:
        CURRENT.set(survey)
        return function(*args, **kwargs)

    return joined


def per_folder[F: Surveyed, **P, T](function: Callable[Concatenate[F, P], T]) -> Callable[Concatenate[F, P], T]:
    """Computes a result once for a folder and equal arguments, which are hashable or mappings.
    Each caller gets a shallow copy, and must not change its items."""

    @wraps(function)
    def cached(folder: F, /, *args: P.args, **kwargs: P.kwargs) -> T:
        key = (function, *map(_hashable, args), _hashable(kwargs))
        if key not in folder.facts:
            result = function(folder, *args, **kwargs)
            if len(folder.facts) >= FACTS_MAX:
                return result
            folder.facts[key] = result
        return copy(cast("T", folder.facts[key]))

    return cached


def _hashable(value: object) -> Hashable:
    if isinstance(value, Mapping):
        return tuple((key, _hashable(item)) for key, item in value.items())
    return value
