"""The call by which a deploying client tries a new version on its example (decision 27)."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.models.signature import Signature
from idunno.wire.calls import Method, Role

STEP_BYTES_MAX: Final = 900 * 1024
"""For the rows of a step, and for its outputs. They travel in a frame's header."""
STEP_S: Final = 60.0
"""How long the worker waits for the client's next step, and for the model's outputs."""
REQUEST_BYTES_MAX: Final = 64 * 1024 * 1024
"""For an input file that comes in several steps, as for any request."""

RELATIVE: Final = 1e-4
"""What another order of float32 operations may change."""
OF_LARGEST: Final = 1e-6
"""Of an output's largest value: a sum near zero has the rounding errors of its terms."""
TOLERANCE: Final = "0.01 %, or a millionth of the largest output"


class ExampleStep(msgspec.Struct, frozen=True):
    """Without rows or a verdict, it asks which worker waits."""

    model: str
    version: int
    node: str = ""  # the worker's id; "": any
    rows: bytes = b""  # an input file
    kind: str = ""
    passed: bool | None = None
    wait_s: float = 0.0  # how much longer than other calls it may take
    offset: int = 0  # where `rows` begins in the file
    has_more: bool = False  # the next step continues the file


class ExampleAnswer(msgspec.Struct, frozen=True):
    node: str = ""  # "": no such worker waits
    signature: Signature | None = None
    outputs: bytes = b""  # a line of JSON for each row; without rows, perhaps the signature
    error: str = ""  # it may quote a row, so only the client sees it
    is_too_large: bool = False
    request_bytes_max: int = STEP_BYTES_MAX  # the default is that of releases that know no `offset`


CHECK_EXAMPLE: Final = Method("model.check-example", ExampleStep, ExampleAnswer, Role.USER, provisional=True)
