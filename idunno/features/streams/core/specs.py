# Which streams may exist. The client checks before it sends a URL, and the node checks again.
from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

from idunno.base.errors import Conflict, Exhausted, InvalidArgument
from idunno.base.ids import check_label
from idunno.features.streams.api import STREAMS_MAX, StreamSpec
from idunno.features.streams.core.addresses import dead_letters_of, parse, same_topic

_GROUP: Final = re.compile(r"[A-Za-z0-9._:-]{1,200}")
_FAILURES_MAX: Final = 2**31 - 1


def spec_of(
    name: str, model: str, source: str, target: str, dead_letters: str = "", group: str = "", **others: Any
) -> StreamSpec:
    """A valid stream, with the defaults filled in. Raises InvalidArgument."""
    _check_urls(source=source, target=target)
    spec = StreamSpec(
        name=name,
        model=model,
        source=source,
        target=target,
        dead_letters=dead_letters or dead_letters_of(target),
        group=group or default_group(name),
        **others,
    )
    check(spec)
    return spec


def default_group(name: str) -> str:
    return f"idunno-{name}"


def connectors_of(spec: StreamSpec) -> set[str]:
    """The names of the connectors that its node needs."""
    return {parse(url).broker for url in (spec.source, *_outputs(spec))}


def check(spec: StreamSpec) -> None:
    """Raises InvalidArgument."""
    check_label("stream", spec.name)
    check_label("model", spec.model)
    _check_urls(source=spec.source, target=spec.target, dead_letters=spec.dead_letters)
    if not _GROUP.fullmatch(spec.group):
        raise InvalidArgument("a consumer group has 1 to 200 letters, digits, '.', ':', '_' or '-'")
    if spec.start not in ("earliest", "latest"):
        raise InvalidArgument("start must be earliest or latest")
    if type(spec.max_failures) is not int or not 0 <= spec.max_failures <= _FAILURES_MAX:
        raise InvalidArgument(f"max_failures must be a whole number from 0 (no limit) to {_FAILURES_MAX:,}")
    if _feeds(spec, spec):
        raise InvalidArgument(
            f"stream {spec.name} would read its own output: choose a target and dead letters other than the source"
        )
    if same_topic(spec.target, spec.dead_letters):
        raise InvalidArgument(f"stream {spec.name} would mix dead letters with predictions: choose two topics")


def check_beside(spec: StreamSpec, streams: Iterable[StreamSpec]) -> None:
    """`spec` replaces the stream of its name, if there is one. Raises Conflict, Exhausted."""
    others = [one for one in streams if one.name != spec.name]
    if len(others) >= STREAMS_MAX:
        raise Exhausted(f"there are {STREAMS_MAX} streams, which is the limit: remove one with `idunno stream rm`")
    for other in others:
        if other.group == spec.group and same_topic(other.source, spec.source):
            raise Conflict(
                f"streams {other.name} and {spec.name} would read one source as the group {spec.group}, and each "
                "miss the other's messages: choose another group"
            )
    if cycle := _cycle(spec, others):
        raise Conflict(f"messages would circle through the streams {' > '.join(cycle)}: choose another topic")


def _check_urls(**urls: str) -> None:
    for role, url in urls.items():
        try:
            parse(url)
        except InvalidArgument as error:
            raise InvalidArgument(f"{role.replace('_', ' ')}: {error}") from None


def _outputs(spec: StreamSpec) -> tuple[str, str]:
    return spec.target, spec.dead_letters


def _feeds(writer: StreamSpec, reader: StreamSpec) -> bool:
    return any(same_topic(url, reader.source) for url in _outputs(writer))


def _cycle(spec: StreamSpec, others: Sequence[StreamSpec]) -> list[str]:
    """The names on a path from `spec` back to it; [] if there is none."""
    paths, unseen = [[spec]], list(others)
    while paths:
        path = paths.pop()
        if _feeds(path[-1], spec):
            return [one.name for one in (*path, spec)]
        for reader in [one for one in unseen if _feeds(path[-1], one)]:
            unseen.remove(reader)
            paths.append([*path, reader])
    return []
