# Attaches a caller's parameters to the content of a request (docs/reference/request-options.md).
#
# Rule 1: the model's process checks and converts them. Only parameters that the model is known not
#         to declare stop here, so that they neither split batches nor need an upgraded node.
from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from idunno.gateway.inference.core.request import Body, ModelRoute, PackedRows
from idunno.models import envelopes, options
from idunno.models.parameters import (
    CONTRIBUTIONS,
    check_declared,
    declares_contributions,
    ignored_note,
    wants_contributions,
    without_contributions,
)
from idunno.models.stored_signatures import may_lack_parameters

type Declared = tuple[str, ...] | None
"""The names of parameters. None: only the model's process knows them."""


_CONTRIBUTIONS: Final = {CONTRIBUTIONS: True}


def declared_by(routes: Iterable[ModelRoute | None]) -> Declared:
    """The parameters that any of these versions takes."""
    names: dict[str, None] = {}
    for route in filter(None, routes):
        signature = route.signature
        if signature is None or may_lack_parameters(signature):
            return None
        names.update(dict.fromkeys(one.name for one in signature.parameters))
    return tuple(names)


def attach[Content: Body | PackedRows](
    content: Content, offered: Mapping[str, Any], declared: Declared, found: envelopes.Split | None = None
) -> tuple[Content, str]:
    """Put `offered`, and what was `found` in the body, into the content's options. Also returns a
    note on those that are ignored. Raises InvalidArgument, TooLarge."""
    if found is None and not offered and not content.options:
        return content, ""
    chosen = options.decode(content.options)
    parts = [(chosen.params, chosen.offered), ({}, offered)]
    if found is not None:
        content = replace(content, content=found.content)
        parts.append((found.params, found.offered))
    params, offered, note = dict[str, Any](), dict[str, Any](), ""
    for more_params, more_offered in parts:
        given = params | offered
        changed = [name for name, value in {**more_params, **more_offered}.items() if given.get(name, value) != value]
        envelopes.check_once(given, [name for name in changed if declared is None or name in declared])
        params, offered = params | more_params, {**offered, **more_offered}
    if declared is not None:
        added = {}
        if CONTRIBUTIONS not in declared:  # never just offered: a process that lacks them must refuse
            added = _CONTRIBUTIONS if wants_contributions(offered | params) else {}
            params = without_contributions(params)
        check_declared(declared, params)
        params |= added
        note, offered = ignored_note(declared, offered), _only(declared, offered)
    return replace(content, options=options.encode(replace(chosen, params=params, offered=offered))), note


def select[Content: Body | PackedRows](content: Content, declared: Declared) -> Content:
    """The content for one model of an application: with only the parameters that it declares."""
    if not content.options:
        return content
    chosen = options.decode(content.options)
    given = chosen.offered | chosen.params
    offered = given if declared is None else _only(declared, given)
    return replace(content, options=options.encode(replace(chosen, params={}, offered=offered)))


def take_contributions[Content: Body | PackedRows](
    content: Content, routes: Iterable[ModelRoute]
) -> tuple[Content, bool]:
    """The content without the built-in parameter, and whether that was true. `routes`: the models,
    which may have their own of that name. Raises InvalidArgument."""
    chosen = options.decode(content.options)
    given = chosen.offered | chosen.params
    if CONTRIBUTIONS not in given or any(declares_contributions(route.signature) for route in routes):
        return content, False
    rest = replace(chosen, params=without_contributions(chosen.params), offered=without_contributions(chosen.offered))
    return replace(content, options=options.encode(rest)), wants_contributions(given)


def with_contributions[Content: Body | PackedRows](content: Content) -> Content:
    chosen = options.decode(content.options)
    return replace(content, options=options.encode(replace(chosen, params=chosen.params | _CONTRIBUTIONS)))


def _only(names: tuple[str, ...], given: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in given.items() if name in names}
