"""Builds Delta tables with features that `deltalake` reads, but does not write."""

from __future__ import annotations

import base64
import json
import string
import struct
import uuid
import zlib

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, QueryBuilder

Z85 = string.digits + string.ascii_letters + ".-:+=^!/*?&<>()[]{}@%$#"


def query(folder, sql="select * from t", version=None):
    table = DeltaTable(folder, version=version)
    return pa.table(QueryBuilder().register("t", table).execute(sql).read_all())


def commit(folder, *actions):
    (log := folder / "_delta_log").mkdir(parents=True, exist_ok=True)
    (log / f"{len(list(log.glob('*.json'))):020}.json").write_text("\n".join(map(json.dumps, actions)))


def protocol(*features):
    versions = {"minReaderVersion": 3, "minWriterVersion": 7}
    return {"protocol": versions | {"readerFeatures": features, "writerFeatures": features}}


def field(name, kind="long", number=0):
    mapping = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"c{number}"}
    return {"name": name, "type": kind, "nullable": True, "metadata": mapping if number else {}}


def struct_of(*fields):
    return {"type": "struct", "fields": fields}


def metadata(*fields, mapping="none"):
    layout = {"format": {"provider": "parquet", "options": {}}, "schemaString": json.dumps(struct_of(*fields))}
    properties = {"delta.columnMapping.mode": mapping, "delta.columnMapping.maxColumnId": "99"}
    return {"metaData": layout | {"id": "1", "partitionColumns": [], "configuration": properties}}


def add(folder, name, columns, **options):
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(table := pa.table(columns), folder / name, **options)
    file = {"path": name, "size": (folder / name).stat().st_size, "stats": json.dumps({"numRecords": len(table)})}
    return {"add": file | {"partitionValues": {}, "modificationTime": 1, "dataChange": True}}


def delete(folder, added, rows, *, inline=False):
    """Commit a deletion vector of these rows, and return the new action."""
    content, name = bitmap(np.array(rows)), uuid.uuid4()
    vector = {"storageType": "i", "pathOrInlineDv": z85(content), "sizeInBytes": len(content), "cardinality": len(rows)}
    if not inline:
        framed = b"\1" + len(content).to_bytes(4) + content + zlib.crc32(content).to_bytes(4)
        (folder / f"deletion_vector_{name}.bin").write_bytes(framed)
        vector |= {"storageType": "u", "pathOrInlineDv": z85(name.bytes), "offset": 1}
    commit(folder, {"remove": added["add"]}, new := {"add": added["add"] | {"deletionVector": vector}})
    return new


def z85(content):
    return "".join(Z85[code - 33] for code in base64.a85encode(content, pad=True).replace(b"z", b"!!!!!"))


def bitmap(rows):
    """Of at most three containers, each a run, an array or a bitset."""
    keys, runs, headers, bodies = np.unique(rows >> 16), 0, b"", b""
    for at, key in enumerate(keys):
        low = rows[rows >> 16 == key].astype("<u2")
        headers += struct.pack("<HH", key, len(low) - 1)
        if low[-1] - low[0] == len(low) - 1:
            runs |= 1 << at
            bodies += struct.pack("<HHH", 1, low[0], len(low) - 1)
        else:
            bodies += (low if len(low) <= 4096 else np.packbits(np.isin(range(65536), low), None, "little")).tobytes()
    return struct.pack("<IQIHHB", 1681511377, 1, 0, 12347, len(keys) - 1, runs) + headers + bodies
