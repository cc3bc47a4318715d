# Servers that the user runs, as a kind of model.
#
# Rule 1: it recognises no file. Otherwise whoever can have a file deployed in an admin's name, as
#         by the model folder, could name addresses.
from __future__ import annotations

from typing import Final

from idunno.models.kinds import upstream
from idunno.models.kinds.interface import Kind

KIND: Final = Kind(
    upstream.KIND, lambda path, api: None, "idunno.runtimes.upstream.load:load", runs_code=False, one_process=True
)
