"""A cluster of equal peers that stores files and serves machine-learning models.

    import idunno

    with idunno.connect() as cluster:
        cluster.put("cats.zip", "images/cats.zip")     # store a file
        cluster.deploy("digits", "digits.onnx")        # serve a model
        job = cluster.infer("digits", "digits.zip")    # classify each image
        for row in job.results():
            print(row["query"], row.get("output"), row.get("error"))

`connect()` finds the cluster that `idunno up` started on this machine, or the one
of `idunno login`. `help(idunno.Cluster)` describes every method. Programs with
asyncio use `idunno.connect_async`. `idunno.load` runs a model without a cluster,
and `idunno.local_cluster()` starts a temporary one.
"""

# Importing this is light: the client is loaded when one of its names is first asked for.

import sys

if sys.platform == "win32":
    raise ImportError("idunno runs on Linux, and its client on macOS too: on Windows use it inside WSL")

from idunno.base.version import VERSION as __version__

__all__ = ["__version__", "connect", "connect_async", "load", "local_cluster", "plan_deploy"]


def __getattr__(name: str) -> object:
    # Python asks for a submodule here too before it looks for its file: those have small letters.
    if name in __all__ or name[:1].isupper():
        from idunno.client import public

        if name in public.__all__:
            return getattr(public, name)
    raise AttributeError(f"module 'idunno' has no attribute {name!r}")


def __dir__() -> list[str]:
    from idunno.client import public

    return [*public.__all__, "__version__"]
