# The node's Java runtime, and what a sandboxed process may read of it.
#
# Rule 1: configuration is allowed file by file. The rest of it may hold secrets: the passwords of
#         JMX are in conf/management, and those of a proxy in conf/net.properties.
# Rule 2: paths go through the runtime's own folder. A distribution that keeps the files in /etc
#         links them there, and Landlock's rule applies to a link's target.
from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

LIBRARY: Final = "lib/server/libjvm.so"
"""Where Java 9 and later have it."""
READABLE: Final = (
    *("lib", "release", "lib/jvm.cfg"),
    *(f"lib/security/{name}" for name in ("blocked.certs", "default.policy", "public_suffix_list.dat")),
    *("conf/jaxp.properties", "conf/logging.properties", "conf/security/java.security"),
    *(f"conf/security/policy/unlimited{name}" for name in ("", "/default_local.policy", "/default_US_export.policy")),
)


def find_home(variables: Mapping[str, str]) -> str:
    """The runtime that JAVA_HOME names, or else that of `java` on the PATH; "" if there is none."""
    homes = [Path(os.path.realpath(home))] if (home := variables.get("JAVA_HOME")) else []
    homes += (Path(os.path.realpath(f"{folder}/java")).parent.parent for folder in os.get_exec_path(variables))
    return next((str(home) for home in homes if os.path.isfile(home / LIBRARY)), "")


def readable(home: str) -> list[str]:
    return [f"{home}/{name}" for name in READABLE] if home else []
