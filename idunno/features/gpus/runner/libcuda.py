"""Starts NVIDIA's driver. This file also runs alone in a container, with the standard library."""

import ctypes
import json
import sys
import uuid

NAME = "libcuda.so.1"
NOT_LOADED = 3
"""An exit status."""
MARK = "result: "
"""Begins the line with the UUIDs or the error. Podman and the driver print too."""


def visible_cards(library: ctypes.CDLL) -> dict[str, str]:
    """The names of those on which this process could compute, by UUID; none if the driver starts,
    but is too old to name them. Raises OSError."""

    def call(function: str, *arguments: object) -> None:
        if status := getattr(library, function)(*arguments):
            hint = ", a failed system call: the sandbox may be too narrow for this driver" if status == 304 else ""
            raise OSError(f"{function} returned error {status}{hint}")

    def card(index: int) -> tuple[str, str]:
        handle, name, identity = ctypes.c_int(), ctypes.create_string_buffer(256), ctypes.create_string_buffer(16)
        call("cuDeviceGet", ctypes.byref(handle), index)
        call("cuDeviceGetName", name, len(name), handle)
        call("cuDeviceGetUuid", identity, handle)
        return f"GPU-{uuid.UUID(bytes=identity.raw)}", name.value.decode(errors="replace")

    count = ctypes.c_int()
    call("cuInit", 0)
    if hasattr(library, "cuDeviceGetUuid"):
        call("cuDeviceGetCount", ctypes.byref(count))
    return dict(map(card, range(count.value)))


def main() -> None:
    try:
        library = ctypes.CDLL(NAME)
    except OSError as error:
        sys.stderr.write(f"{MARK}{error}\n")
        sys.exit(NOT_LOADED)
    try:
        sys.stderr.write(f"{MARK}{json.dumps(list(visible_cards(library)))}\n")
    except OSError as error:
        sys.exit(f"{MARK}{error}")


if __name__ == "__main__":
    main()
