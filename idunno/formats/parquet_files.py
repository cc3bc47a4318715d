"""Opens Parquet files, and finds what pyarrow would misread or not survive."""

from __future__ import annotations

import io
from collections.abc import Iterable
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument

BUFFER_BYTES: Final = 256 * 1024
"""For each column. Without it, pyarrow reads a whole row group at once."""
ICEBERG_KEY: Final = b"iceberg.schema"
ICEBERG_NOTE: Final = (
    "the input looks like a data file of an Iceberg table, whose metadata is not read, so deleted rows may be scored: "
    "export the table as plain Parquet"
)
INT96: Final = b"int96"
"""In a field's metadata: its timestamps have no zone in Arrow, but are instants in UTC."""
_NUMBERING_WRITERS: Final = ("parquet-cpp version", "parquet-cpp-arrow version 4.")
"""Before version 5, pyarrow gave ids to fields that had none."""


def open_parquet(file: IO[bytes], unit: str = "ns", metadata: Any = None) -> Any:
    """A ParquetFile. `unit`: of INT96 timestamps. Raises InvalidArgument, and pyarrow's errors."""
    import pyarrow.parquet

    file.seek(0)
    if file.read(4) == b"PARE":
        raise InvalidArgument("the Parquet file is encrypted, which is not supported: write it without encryption")
    # Through a Python file, each page would be copied once more, and one of images has 100 MB.
    # A second opening keeps the file, whose name may be gone by then.
    path = str(file.name) if metadata is None and isinstance(getattr(file, "raw", None), io.FileIO) else ""
    return pyarrow.parquet.ParquetFile(
        path if path.startswith("/") and path.isascii() else file,
        metadata=metadata,
        buffer_size=BUFFER_BYTES,
        pre_buffer=False,
        coerce_int96_timestamp_unit=unit,
        page_checksum_verification=True,
    )


def marked_schema(parquet: Any) -> Any:
    """The Arrow schema, in which each column with Spark's timestamps has the mark INT96."""
    schema, paths = parquet.schema_arrow, [leaf.path for leaf in parquet.schema if leaf.physical_type == "INT96"]
    for at, field in enumerate(schema if paths else ()):
        if any(path == field.name or (field.type.num_fields and path.startswith(f"{field.name}.")) for path in paths):
            schema = schema.set(at, field.with_metadata({**(field.metadata or {}), INT96: b""}))
    return schema


def is_signed(file: IO[bytes], parquet: Any) -> bool:
    """Whether a signature follows the footer, as in every file with encrypted columns. Asking for
    the metadata of such a column aborts the process."""
    file.seek(-8, io.SEEK_END)
    return bool(int.from_bytes(file.read(4), "little") != parquet.metadata.serialized_size)


def check_not_encrypted(file: IO[bytes], parquet: Any, columns: Iterable[str]) -> None:
    """Raises InvalidArgument. Only the footer needs to be there."""
    for name in columns if parquet.num_row_groups and is_signed(file, parquet) else ():
        try:
            open_parquet(io.BytesIO(), metadata=parquet.metadata).read_row_group(0, [name], use_threads=False)
        except OSError as error:  # a plain column fails too, for its missing pages
            if "decrypt" in str(error).lower():
                raise InvalidArgument(
                    f"the column {name!r} is encrypted, which is not supported: leave it out, or write it unencrypted"
                ) from error


def looks_like_iceberg(parquet: Any) -> bool:
    """Iceberg requires an id for each column, and its Java writers also store their schema."""
    has_ids = all(b"PARQUET:field_id" in (field.metadata or ()) for field in parquet.schema_arrow)
    is_automatic = (parquet.metadata.created_by or "").startswith(_NUMBERING_WRITERS)
    return (has_ids and not is_automatic) or ICEBERG_KEY in (parquet.metadata.metadata or ())
