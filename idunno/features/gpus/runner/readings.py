"""The process that reads the use of the CUDA cards with these ids once, outside the sandbox."""

from __future__ import annotations

import os
import sys

import msgspec

from idunno.features.gpus.runner import cuda


def main() -> None:
    with os.fdopen(os.dup(1), "wb") as output:
        os.dup2(2, 1)  # drivers print
        output.write(msgspec.json.encode({card: cuda.reading(card) for card in sys.argv[1:]}))


if __name__ == "__main__":
    main()
