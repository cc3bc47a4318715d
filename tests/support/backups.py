# A backup file to restore from.
from __future__ import annotations

from pathlib import Path

import msgspec

from idunno.coordinator import backup_file as b
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.sdfs.core.block_id import block_id
from idunno.wire.certificates import make_ca

CA = make_ca()


def written(machine: ClusterStateMachine, path: Path, *, passphrase: str | None = None) -> Path:
    """A backup as a client writes it."""
    writer = b.Writer()
    head = b.Head(b.FORMAT, machine.roster.cluster, machine.index, machine.now_ms, 1, "test", passphrase is not None)
    stream = b"".join(b.without_secrets(machine).capture())
    parts = [writer.begin(head)]
    parts += [writer.record(b.MACHINE, stream[at : at + 100_000]) for at in range(0, len(stream), 100_000)]
    parts.append(writer.record(b.SMALL, msgspec.msgpack.encode([b.Small(block_id(b"tiny"), b"tiny")])))
    if passphrase is not None:
        keys = msgspec.msgpack.encode(b.Keys(*CA, machine.roster.users(), machine.roster.tokens()))
        parts.append(writer.record(b.KEYS, b.seal_keys(keys, passphrase, head, lambda n: bytes(n))))
    path.write_bytes(b"".join([*parts, writer.end()]))
    return path
