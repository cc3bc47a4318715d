# Starts a JVM in the process of a model.py that calls a jar
# (docs/integrations/spark-ml-and-jvm.md).
#
# Rule 1: models import `start`, so its name and arguments must not change.
from __future__ import annotations

import os
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.sandbox.child.java import LIBRARY

OPTIONS: Final = (
    # The node counts resident memory. From a small heap, this collector grows only with the data
    # that is still in use, and it starts no threads.
    "-XX:+UseSerialGC",
    "-XX:InitialRAMPercentage=0",
    "-Xrs",  # signals belong to the runner
    "-XX:-UsePerfData",  # it would write to /tmp
    "-XX:+DisableAttachMechanism",  # with -Xrs it would open a socket at once
    "-Djava.awt.headless=true",
)


def start(*jars: str | os.PathLike[str], options: Sequence[str] = ()) -> None:
    """Start the worker's JVM in this process. `jars`: the class path, in which `folder / "*"` is
    every jar of a folder. `options`: for the JVM, after the defaults. Raises ModelFailed."""
    if not (home := os.environ.get("JAVA_HOME")):
        raise ModelFailed(
            "the model needs Java, but its worker has none: install Java 11 or later on every worker, and restart "
            "the nodes; see `idunno docs spark-ml-and-jvm`"
        )
    for jar in map(Path, jars):  # the JVM would skip it, and fail later for a missing class
        (jar.parent if jar.name == "*" else jar).stat()
    import jpype

    own = tempfile.gettempdir()  # the only folder that the sandbox lets it write
    defaults = [*OPTIONS, f"-Djava.io.tmpdir={own}", f"-Duser.home={own}", f"-XX:ErrorFile={own}/hs_err.log"]
    if threads := os.environ.get("OMP_NUM_THREADS"):  # the model's share of the cores
        defaults.append(f"-XX:ActiveProcessorCount={threads}")
    classpath = [os.path.abspath(jar) for jar in jars]
    jpype.startJVM(*defaults, *options, jvmpath=f"{home}/{LIBRARY}", classpath=classpath, interrupt=False)
