"""For compiled models (see `idunno docs compiled-models`), in the model's process."""

from idunno.base.malloc import give_back_free_memory
from idunno.models.hosted.execution import ModelPart
from idunno.runner.adapters.signature import declared_signature
from idunno.runner.jobs.threads import map_blocks
from idunno.runner.patching import checking
from idunno.runtimes.trees import library
from idunno.runtimes.trees.library import Missing
from idunno.sandbox.child.after_import import after_import

__all__ = [  # noqa: RUF022
    # The tree kernel's C library, which is built with the installation.
    "Missing", "library",
    # Hooks into a library, and comparisons with it.
    "declared_signature", "checking", "after_import",
    # The process's cores and memory, and its report for `idunno execution`.
    "give_back_free_memory", "ModelPart", "map_blocks",
]  # fmt: skip
