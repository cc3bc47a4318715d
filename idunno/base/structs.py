"""Decodes messages with msgspec, and makes its structs look like dataclasses to other libraries."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable
from typing import Any, ClassVar, TypeVar

import msgspec

from idunno.base.errors import DecodeError

T = TypeVar("T")


def message_decoder(decode: Callable[[bytes], T], what: str) -> Callable[[bytes], T]:
    """`decode`, which then raises only DecodeError. `what` completes "these bytes are not ..."."""

    def checked(content: bytes) -> T:
        try:
            return decode(content)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise DecodeError(f"{len(content)} bytes are not {what}: {error}") from error

    return checked


@functools.cache
def _twin(struct: type[msgspec.Struct]) -> Any:
    """A dataclass with the fields of `struct`."""
    return dataclasses.make_dataclass(struct.__name__, struct.__struct_fields__)


class _FromTwin:
    """A class attribute that every struct takes from its twin. The twin is made when it is first
    asked for."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, struct: object, owner: type[msgspec.Struct]) -> Any:
        return getattr(_twin(owner), self._name)


class AsDataclass:
    """`class Row(msgspec.Struct, AsDataclass)`: `dataclasses.asdict`, pandas, polars and others
    treat it as a dataclass, so `pandas.DataFrame(rows)` has a column for each field."""

    __slots__ = ()
    __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]] = _FromTwin()  # type: ignore[assignment]
    __dataclass_params__: ClassVar[Any] = _FromTwin()  # pprint asks for them
