"""What a model's process reports about the estimators that its code calls."""

from __future__ import annotations

import msgspec

from idunno.base.structs import AsDataclass


class ModelPart(msgspec.Struct, AsDataclass):
    """The calls of one method of a library's class, and how they ran."""

    name: str  # such as "XGBClassifier.predict_proba"; "other code" for all that runs outside these
    calls: int = 0
    compiled_calls: int = 0
    cpu_s: float = 0.0  # without that of the parts that it calls
    how: str = ""  # of the compiled calls, such as "compiled, on the tree kernel"
    why_not: str = ""  # why the library ran the last of the other calls
