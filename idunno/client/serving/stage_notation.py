# A stage of an application as a line of text, as the command and
# the file take it (docs/reference/applications.md).
#
#     digits@1=90,digits@2=10,digits@3=shadow     a split
#     forest+boost                                a join
#     vote:a,b,c   mean:a=0.7,b=0.3               an ensemble
#     cat:cats,dog:dogs,else:others               chosen by the stage before
#     animals/label                               only this field of the output is kept
from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.formats import ensembles
from idunno.scheduler.api.applications import Stage, Variant

OTHERWISE: Final = "else"
FORMS: Final = (
    "write MODEL, MODEL@VERSION, a=90,b=10, a,b=shadow, a+b, vote:a,b,c, mean:a=0.7,b=0.3, or OUTPUT:a,else:b"
)
_variant: Final = re.compile(
    r"\s*(?:(?P<when>[^:]*[^:\s])\s*:\s*)?(?P<model>[A-Za-z0-9][A-Za-z0-9._-]*)(?:@(?P<version>[1-9][0-9]{0,15}|current))?"
    r"(?:\s*=\s*(?P<weight>[0-9]{1,9}|shadow))?\s*"
).fullmatch
_ensemble: Final = re.compile(r"\s*(vote|mean)\s*:([^:,+]*[,+][^:]*)").fullmatch
"""With one model, or with a second colon, it is a choice by the output "vote" or "mean"."""


def read_stage(text: str) -> Stage:
    """Raises InvalidArgument."""
    named, slash, output = text.rpartition("/")
    if not slash or ":" in output:  # the slash belongs to a condition
        named, output = text, ""
    if (ensemble := _ensemble(named)) is not None:
        members = [_member(part, text) for part in re.split("[,+]", ensemble[2])]
        weights = [weight for _, weight in members] if "=" in named else []
        return Stage([variant for variant, _ in members], ensemble[1], output.strip(), weights)
    mode = "choose" if ":" in named else "join" if "+" in named else "split"
    variants = []
    for part in named.split("+" if mode == "join" else ","):
        found = _variant(part)
        if found is None or (mode == "choose" and not found["when"]):
            raise _not_understood(part, text)
        is_shadow = found["weight"] in ("shadow", "0")
        variants.append(
            Variant(
                found["model"],
                version=0 if found["version"] in (None, "current") else int(found["version"]),
                weight=1 if is_shadow else int(found["weight"] or 1),
                shadow=is_shadow,
                when="" if found["when"] in (None, OTHERWISE) else _unquoted(found["when"]),
            )
        )
    weighted = [("=" in part) for part, one in zip(named.split(","), variants, strict=False) if not one.shadow]
    if mode == "split" and any(weighted) and not all(weighted):
        raise InvalidArgument(f"in the stage {text[:80]!r} only some models have a weight: give one to each, or none")
    return Stage(variants, mode, output.strip())


def _member(part: str, text: str) -> tuple[Variant, float]:
    """A model of a vote or a mean, and its weight."""
    name, equals, weight = part.partition("=")
    with suppress(ValueError):
        if _variant(name) is not None:
            return read_stage(name).variants[0], float(weight) if equals else 1.0
    raise _not_understood(part, text)


def _not_understood(part: str, text: str) -> InvalidArgument:
    return InvalidArgument(f"{part.strip()[:80]!r} in the stage {text[:80]!r} is not understood: {FORMS}")


def _unquoted(condition: str) -> str:
    """Users copy a string from an output with its quotes."""
    return (
        condition[1:-1] if len(condition) > 2 and condition[0] == condition[-1] and condition[0] in "\"'" else condition
    )


def stage_text(stage: Stage) -> str:
    """The notation of a stage. `read_stage` parses it back, unless a condition has characters of
    the notation, or a join, vote or mean has only one model."""
    output = f"/{stage.output}" if stage.output else ""
    if stage.mode in ensembles.MODES:
        weights = (f"={weight}".removesuffix(".0") for weight in stage.weights)
        return f"{stage.mode}:" + ",".join(f"{variant}{next(weights, '')}" for variant in stage.variants) + output
    has_weights = any(variant.weight != 1 for variant in stage.variants)
    parts = []
    for variant in stage.variants:
        when = f"{variant.when or OTHERWISE}:" if stage.mode == "choose" else ""
        weight = "=shadow" if variant.shadow else f"={variant.weight}" if has_weights else ""
        parts.append(f"{when}{variant}{weight}")
    return ("+" if stage.mode == "join" else ",").join(parts) + output
