"""For compiled models (see `idunno docs compiled-models`), in the model's process."""

# The tree kernel's C library, which is built with the installation.
from idunno.runtimes.trees import library
from idunno.runtimes.trees.library import Missing

# Comparisons with a model's library, and the report for `idunno execution`.
from idunno.runner.adapters.signature import declared_signature
from idunno.runner.patching import checking
from idunno.models.hosted.execution import ModelPart
