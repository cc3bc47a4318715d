# The page's state diagram is the code's table.
from __future__ import annotations

from pathlib import Path

from idunno.membership.core.messages import State
from idunno.membership.core.states import LIFE, TRANSITIONS

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "membership.md"


def diagram() -> str:
    """TRANSITIONS as a Mermaid state diagram, for `idunno docs membership`. Steps from many states
    are drawn from `any`."""
    lines = ["stateDiagram-v2", "    direction LR", "    [*] --> unknown: named by the roster or by a member"]
    for step in TRANSITIONS:
        if len(step.olds) > 3:
            lines.append(f"    any --> {step.new.value}: {step.when}")
        else:
            lines += [f"    {old.value} --> {step.new.value}: {step.when}" for old in step.olds]
    lines.append("    note right of any: any other state, as the table in states.py says")
    return "\n".join(lines)


def test_the_diagram_in_the_docs_is_the_codes_table() -> None:
    assert f"```mermaid\n{diagram()}\n```" in PAGE.read_text(encoding="utf-8"), "put diagram() into the page"


def test_the_table_names_each_step_once() -> None:
    steps = [(old, step.new) for step in TRANSITIONS for old in step.olds]
    assert len(steps) == len(set(steps))
    assert all(State.UNKNOWN not in after for after in LIFE.values())
    assert {old for old, after in LIFE.items() if State.DELETED in after} == {State.FAILED}
    assert State.FAILED not in LIFE[State.ACTIVE]  # nobody fails without having been accused
