"""Release 0.1.0 stored no signatures, so its models get theirs by today's stricter rules."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.inputs.images.preprocessing import default_rule
from idunno.models.signature import DEFAULT, IMAGE, Signature


def with_former_image_rule(signature: Signature) -> Signature:
    """That release divided pixels by 255 for a float input, and the model's callers rely on it."""
    if signature.image is not None or (rule := default_rule(signature.inputs[0])) is None:
        return signature
    return replace(signature, picture=rule, sources={**signature.sources, IMAGE: DEFAULT})
