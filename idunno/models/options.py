# What a caller chooses for one request or job, beside its input.
#
# Rule 1: options travel encoded, and equal options have equal bytes. So they can be part of a cache
#         key, or of the key by which requests share a batch, without being decoded.
from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument, TooLarge

BYTES_MAX: Final = 16 * 1024
"""Each batch and each lease carries them."""
PIECE: Final = ":piece"
"""Ends the kind of a request that has only some of its caller's rows. Earlier releases still find
the format before it, as in `typed_kind`, but would refuse an option."""


class BatchOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What makes a job a batch of the OpenAI API (features/batches/)."""

    file: str  # the id of its input
    requests: int
    results_kept_s: int
    metadata: dict[str, str] | None = None


class Options(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    params: dict[str, Any] = {}  # for the model: see Signature.parameters
    column: str = ""  # the input column with the text, image or other file that the model gets
    # The rest applies only to jobs.
    keep: tuple[str, ...] = ()  # the input columns that the results repeat
    keep_all: bool = False
    columnar: bool = False  # results are stored as columns (results.py), not as JSON Lines
    # For requests: as `params`, but those that the model does not declare are ignored.
    offered: dict[str, Any] = {}
    invocation: str = ""  # the content type of a request to /invocations, which MLflow reads itself
    api: str = ""  # the endpoint of the OpenAI API that a request, or each line of a job, is for
    batch: BatchOptions | None = None
    typed: bool = False  # the outputs go to an application, and keep the types that JSON lacks
    names: tuple[str, ...] = ()  # for jobs: the columns of a text file or sheet that has no header
    drop: tuple[str, ...] = ()  # for jobs: the input columns that the model does not get, unless it declares them

    @property
    def keeps_columns(self) -> bool:
        return self.keep_all or bool(self.keep)


class _KeepingOptions(Options, frozen=True):
    """As they travel with kept columns. Up to 0.8.0 these were dropped, which is the default here.
    So a node of 0.8.0 refuses the options if it would give the model other columns."""

    drop: tuple[str, ...] | None = None  # type: ignore[assignment]


NO_OPTIONS: Final = Options()


def columns(names: str | Sequence[str]) -> tuple[str, ...]:
    """The value of `Options.keep` or `Options.drop`."""
    return (names,) if isinstance(names, str) else tuple(dict.fromkeys(names))


def checked_names(names: str | Sequence[str]) -> tuple[str, ...]:
    """The value of `Options.names`. Raises InvalidArgument."""
    names = (names,) if isinstance(names, str) else tuple(names)
    # Numbers would not tell a header from a row.
    if len(set(names)) < len(names) or not all(str(name).strip("0123456789. ") for name in names):
        raise InvalidArgument("--names has an empty or repeated name, or a number: give each column a name of its own")
    return names


def typed_kind(kind: str, types: Sequence[str]) -> str:
    """The kind of a JSON body that was made of tensors, with the type of each of the model's
    columns. It is no option, because release 0.3.0 refuses unknown options, and takes an
    unknown kind for a hint to ignore."""
    return f"{kind}:{','.join(types)}"


def split_kind(kind: str) -> tuple[str, tuple[str, ...]]:
    """The arguments of `typed_kind`."""
    plain, is_typed, types = kind.partition(":")
    return plain, tuple(types.split(",")) if is_typed else ()


def encode(options: Options) -> bytes:
    """Empty for the defaults. Raises InvalidArgument, TooLarge."""
    if options.keep:
        drop = None if set(options.drop) == set(options.keep) else options.drop
        options = msgspec.structs.replace(_KeepingOptions(*msgspec.structs.astuple(options)), drop=drop)
    try:
        content = b"" if options == NO_OPTIONS else msgspec.json.encode(options, order="sorted")
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"parameters must be JSON values: {error}") from error
    if len(content) > BYTES_MAX:
        raise TooLarge(f"parameters and column names take {len(content)} bytes; the limit is {BYTES_MAX}")
    return content


def with_typed(content: bytes) -> bytes:
    """The encoded options with `typed`, which sorts last. Decoding them would slow each stage."""
    return content[:-1] + b',"typed":true}' if content else b'{"typed":true}'


def decode(content: bytes) -> Options:
    """Raises InvalidArgument."""
    try:
        found = msgspec.json.decode(content, type=Options) if content else NO_OPTIONS
        if found.keep and msgspec.json.decode(content, type=_KeepingOptions).drop is None:
            return msgspec.structs.replace(found, drop=found.keep)
        return found
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidArgument(f"the options are not valid: {error}") from error
