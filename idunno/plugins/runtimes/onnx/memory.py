# Releases the memory that onnxruntime keeps between runs.
#
# Rule 1: onnxruntime keeps the memory of its largest run for reuse. Without that, large batches
#         take a third longer.
# Rule 2: it releases memory only at the end of a run that requests it, and never the block that
#         holds a result. So all sessions of a process share one arena, and that run uses a model
#         whose input and output are a single number.
from __future__ import annotations

from functools import cache
from typing import Final

import numpy as np
import onnxruntime as ort

# y = x, both float32[1], as onnx.helper writes it: onnx itself is not installed here
_IDENTITY: Final = (
    b'\x08\x08:7\n\x10\n\x01x\x12\x01y"\x08Identity\x12\x01gZ\x0f\n\x01x\x12\n\n\x08\x08\x01\x12\x04\n\x02\x08\x01'
    b"b\x0f\n\x01y\x12\n\n\x08\x08\x01\x12\x04\n\x02\x08\x01B\x04\n\x00\x10\r"
)


def session_options() -> ort.SessionOptions:
    """Options for a session whose memory `free_unused` releases."""
    _smallest_session()
    return _shared_options()


def free_unused() -> None:
    """Release all memory that no run is using."""
    options = ort.RunOptions()
    options.add_run_config_entry("memory.enable_memory_arena_shrinkage", "cpu:0")
    _smallest_session().run(None, {"x": np.zeros(1, np.float32)}, options)


def _shared_options() -> ort.SessionOptions:
    options = ort.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    options.add_session_config_entry("session.use_env_allocators", "1")
    return options


@cache
def _smallest_session() -> ort.InferenceSession:
    """The session of the smallest model. It is created before all others and run once, so that its
    result has a small memory block of its own."""
    kind, where = ort.OrtAllocatorType.ORT_ARENA_ALLOCATOR, ort.OrtMemType.DEFAULT
    memory = ort.OrtMemoryInfo("Cpu", kind, 0, where)
    ort.create_and_register_allocator(memory, ort.OrtArenaCfg(0, -1, -1, -1))  # the defaults
    session = ort.InferenceSession(_IDENTITY, _shared_options(), providers=["CPUExecutionProvider"])
    session.run(None, {"x": np.zeros(1, np.float32)})
    return session
