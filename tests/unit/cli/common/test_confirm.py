"""Only `confirm` decides whether a command goes on without an answer."""

import re

from tests.unit.source_files import TOP

OFFERS = {"cli/common/command_offer.py", "cli/commands/local_nodes.py", "features/trial/cli.py"}
"""They offer something more to a terminal, and lose nothing without one."""


def users_of(pattern):

    return {str(path.relative_to(TOP)) for path in TOP.rglob("*.py") if re.search(pattern, path.read_text())}


def test_only_confirm_and_offers_look_for_a_terminal_or_ask_it():
    assert users_of(r"\bcan_ask\(") == {"cli/common/running.py", *OFFERS}
    assert users_of(r"\bclick\.confirm\(") == {"cli/common/running.py", "cli/common/command_offer.py"}
