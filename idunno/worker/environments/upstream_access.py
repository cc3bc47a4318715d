# Decides whether a model's process gets the network and a key
# (docs/internals/decisions/0080-secrets.md).
#
# Rule 1: the version must have the state machine's mark, an owner who is still an admin, and no
#         file but its settings.
# Rule 2: the key goes from the node's environment into that of the process, and nowhere else.
from __future__ import annotations

import os
import re
import ssl
from collections.abc import Mapping, Sequence
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.installing.certificates import trusted_ca_file
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.kinds.upstream import CA_VARIABLE, FILE, FILE_BYTES_MAX, Upstream
from idunno.models.requirements.pip_settings import NAME_SERVICE
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.process_spec import Network
from idunno.worker.hosting.model_code import Unresolvable

_is_key: Final = re.compile(r"[!-~]{8,4096}").fullmatch
"""It must fit a header. A shorter one would occur in ordinary text, where it would be replaced."""


def settings_file(assignment: Assignment, files: Sequence[ModelFile], *, is_admin: bool) -> ModelFile:
    """`is_admin`: the version's owner is one. Raises ModelFailed."""
    if not assignment.is_upstream or not is_admin:
        raise ModelFailed(
            "a model that names servers must belong to an admin, and be deployed after `idunno upgrade`: "
            "ask an admin to deploy it again"
        )
    if [file.path for file in files] != [FILE] or files[0].size > FILE_BYTES_MAX:
        raise Unresolvable(f"a model that names servers has only the file {FILE}: see `idunno docs openai-api`")
    return files[0]


def network_for(upstream: Upstream, variables: Mapping[str, str]) -> Network:
    """`variables`: those of the node. It blocks on the disk. Raises ModelFailed."""
    file, folder = trusted_ca_file(), ssl.get_default_verify_paths().capath
    trusted = {"SSL_CERT_FILE": file, "SSL_CERT_DIR": folder, CA_VARIABLE: variables.get(CA_VARIABLE)}
    given = {name: os.path.abspath(path) for name, path in trusted.items() if path}
    if CA_VARIABLE in given and not os.path.isfile(given[CA_VARIABLE]):
        raise ModelFailed(f"{CA_VARIABLE} of this node names no file: correct it, and restart the node")
    read = [*NAME_SERVICE, *given.values()]
    if upstream.key_env:
        given[upstream.key_env] = key = variables.get(upstream.key_env, "").strip()
        if not _is_key(key):
            wrong = "must have 8 to 4,096 ASCII characters, without spaces" if key else "is not set"
            raise ModelFailed(f"{upstream.key_env} {wrong} on this node: set it, and restart the node")
    return Network(given, read)
