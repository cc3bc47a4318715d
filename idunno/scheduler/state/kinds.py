# Whether this node serves a kind of model.
#
# Rule 1: The leader checks the kind before it deploys a model, and each worker checks it before it
#         sets the model up, because their releases and plug-ins may differ. The state machine
#         accepts any kind.
from __future__ import annotations

from idunno.models.kinds import BUILT_IN, kind


def check_kind(name: str) -> None:
    """Raises InvalidArgument."""
    if name not in BUILT_IN:
        kind(name)
