"""What is assumed of a signature that was stored before it had the field that would tell."""

from __future__ import annotations

from idunno.models.signature import Signature


def may_lack_parameters(signature: Signature) -> bool:
    """Whether the model may have parameters that its signature does not list."""
    return not signature.has_all_parameters and signature.kind in ("python", "mlflow", "mlserver")
