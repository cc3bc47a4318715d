from __future__ import annotations

import math
import tomllib
from pathlib import Path

from hypothesis import example, given
from hypothesis import strategies as st

from idunno.base.toml_writer import toml_key, toml_value
from idunno.node.directory.config import NodeConfig, load_config, save_config

VALUES = st.recursive(
    st.text() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False),
    lambda values: st.lists(values) | st.dictionaries(st.text(), values),
    max_leaves=10,
)


@given(st.text(), VALUES)
@example("a.b\n", ['\x00\t\n\x1b\x7f"\\\U0001f600', 1e-07, 1e22, -math.inf, True, 1, 1.0])
def test_keys_and_values_are_read_back_unchanged(key: str, value: object) -> None:
    line = f"{toml_key(key)} = {toml_value(value)}"
    assert "\n" not in line
    assert repr(tomllib.loads(line)) == repr({key: value})  # repr distinguishes 1, 1.0 and True


def test_tuples_and_nan() -> None:
    assert toml_value((1, math.nan)) == "[1, nan]"


def test_node_settings_may_contain_control_characters(tmp_path: Path) -> None:
    config = NodeConfig(name="n1", listen="127.0.0.1:7400", models="/models/a\nb\x1b")
    save_config(tmp_path, config)
    assert load_config(tmp_path) == config
