"""The user's choice among an input's files: `--include`, `--exclude` and `--where`."""

from __future__ import annotations

import fnmatch
import operator
import re
from collections.abc import Collection, Iterable, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import as_times, folder_values, natural_order
from idunno.jobs.datasets.manifest import Part
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.columns import listed

FILTERS_MAX: Final = 100
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_VALUE: Final = re.compile(r"""'([^']*)'|"([^"]*)"|([^\s'",<>=][^,<>=]*)""")
_CONDITION: Final = re.compile(r"([^<>=!]+)(==?|!=|<=?|>=?)(.+)")
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_PADDED: Final = re.compile(r"0[0-9]+")


class Condition(NamedTuple):
    """A comparison of a partition key with values, as in `day>=2026-01-01` or `city=Bonn,Ulm`."""

    key: str
    sign: str
    values: Sequence[str]

    def holds(self, value: str | None) -> bool:
        """As in pandas, a missing value passes only `!=`. Raises InvalidArgument."""
        if self.sign not in _ORDERS:
            is_listed = value is not None and any(_are_equal(value, wanted) for wanted in self.values)
            return is_listed != (self.sign == "!=")
        if value is None or value == "NULL":  # as DuckDB writes it
            return False
        compare, bound = _ORDERS[self.sign], self.values[0]
        if times := as_times(value, bound):
            return bool(compare(*times))
        if bool(_NUMBER.fullmatch(value)) != bool(_NUMBER.fullmatch(bound)):
            raise InvalidArgument(
                f"--where cannot compare {self.key}={value[:80]} with {bound[:80]}, since only one is a number: "
                "write the value as the partitions do, or list the wanted values after ="
            )
        if _NUMBER.fullmatch(bound):
            return bool(compare(Decimal(value), Decimal(bound)))
        return bool(compare(natural_order(value)[0], natural_order(bound)[0]))


def _are_equal(value: str, wanted: str) -> bool:
    """`month=1` finds the folder `month=01`, but `shop=007` does not find `shop=7`."""
    if _NUMBER.fullmatch(value) and _NUMBER.fullmatch(wanted) and not _PADDED.fullmatch(wanted):
        return Decimal(value) == Decimal(wanted)
    if times := as_times(value, wanted):
        return times[0] == times[1]
    return value == wanted or value.lower() == wanted.lower() in ("true", "false")


def _parse(text: str) -> Condition:
    if match := _CONDITION.fullmatch(text):
        key, sign, rest = match.groups()
        values = [single or double or bare.strip() for single, double, bare in _VALUE.findall(rest)]
        separators = _VALUE.sub("", rest).replace(" ", "")
        if values and separators == "," * (len(values) - 1) and not (separators and sign in _ORDERS):
            return Condition(key.strip(), sign, values)
    raise InvalidArgument(
        f"{text[:80]!r} is not one condition on a partition key: write --where 'day>=2026-01-01' or --where "
        "city=Bonn,Ulm, and repeat the option for each condition"
    )


def _matches(name: str, pattern: str) -> bool:
    """A pattern with a slash is a path below the input. Others match any name in the path."""
    pattern = pattern.removesuffix("/")
    if "/" not in pattern:
        return any(fnmatch.fnmatchcase(segment, pattern) for segment in name.split("/"))
    path = pattern.removeprefix("./").removeprefix("/")
    return any(fnmatch.fnmatchcase(f"{name}/", f"{one}/*") for one in (path, path.replace("**/", "")))


class Selection:
    """The filters of one job, with `Manifest.pulled_in`. The constructor raises InvalidArgument."""

    def __init__(self, spec: DatasetSpec, pulled_in: Iterable[str] = ()) -> None:
        filters = (*spec.include, *spec.exclude, *spec.where)
        if len(filters) > FILTERS_MAX or not all(filters):
            raise InvalidArgument(f"give at most {FILTERS_MAX} of --include, --exclude and --where, and no empty one")
        self._include, self._exclude = spec.include, spec.exclude
        self._conditions = [_parse(text) for text in spec.where]
        self._pulled_in = frozenset(pulled_in)

    def takes(self, name: str) -> bool:
        """Whether a file passes all filters."""
        is_included = not self._include or any(_matches(name, pattern) for pattern in self._include)
        return is_included and not self.excludes(name) and self.covers(name)

    def excludes(self, name: str) -> bool:
        return any(_matches(name, pattern) for pattern in self._exclude)

    def covers(self, name: str) -> bool:
        """Whether the KEY=VALUE folders of an input pass `--where`."""
        if not self._conditions or name[: name.rfind("/") + 1] in self._pulled_in:
            return True
        partition = folder_values(name)
        return all(one.holds(partition[one.key]) for one in self._conditions if one.key in partition)

    def lacking_key(self, name: str) -> str:
        """A key of `--where` that an earlier input's folders lack; "" if there is none."""
        return next((one.key for one in self._conditions if one.key not in folder_values(name)), "")

    def reaches(self, part: Part) -> bool:
        """Whether a run may delete or publish this part of the output. Of a group, it must first
        copy the rows of the files that it does not take."""
        return any(self.takes(file.name) for file in part.inputs)

    def check_keys(self, keys: Collection[str]) -> None:
        """Raises InvalidArgument for a condition on something else than these partition keys."""
        for condition in self._conditions:
            if condition.key not in keys:
                advice = f"use {listed(list(keys))}" if keys else "it has none, so leave out --where"
                raise InvalidArgument(f"{condition.key[:80]} is not a partition key below the input: {advice}")
