"""Settings as people type them, and their precedence."""

import io
import sys

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.config.api import StoredConfig
from idunno.features.config.core import settings_of
from idunno.features.secrets.cli import read_secret
from idunno.models.hosted.config import (
    NO_CONFIG,
    ModelConfig,
    changed,
    entries,
    size_bytes,
    timeout_seconds,
    version_needed,
)
from idunno.models.timeouts import GPU_LOAD_S, TimeoutSettings

FULL = ModelConfig(
    {"A": "1", "b.c": ""},
    ("S",),
    (443, 5432),
    2 * 10**9,
    1,
    1,
    1,
    "/up?x=1",
    ("a.example",),
    True,
    True,
    ("app.db", "data"),
    10**9,
    45,
    {"backend": "api:8000"},
    True,
    900,
    120,
    ("/models", "/root/.cache"),
    10**11,
)
SLEEPING = ModelConfig(sleep_after=900, ephemeral=True, no_secondary=True)
"""The settings of versions 11 and 12. FULL cannot sleep beside its minimum of workers."""


def test_every_setting_is_shown_under_a_key_that_removes_only_it():
    assert all(getattr(FULL, field) or getattr(SLEEPING, field) for field in FULL.__struct_fields__)
    assert not changed(SLEEPING, NO_CONFIG, entries(SLEEPING))
    for key in entries(FULL):
        gone = entries(FULL).keys() - entries(changed(FULL, NO_CONFIG, [key])).keys()
        assert gone == ({key, "public"} if key.startswith("host.") else {key})
    assert not changed(FULL, NO_CONFIG, entries(FULL))


def test_items_add_up_unless_their_setting_is_unset_first():
    assert changed(FULL, ModelConfig(network=(80, 443))).network == (80, 443, 5432)
    assert changed(FULL, ModelConfig(network=(80,)), ["network"]).network == (80,)
    assert changed(FULL, FULL) == FULL


def test_a_variable_can_become_a_secret_and_the_reverse():
    config = changed(FULL, ModelConfig(env={"S": "plain"}, secrets=("A",)))
    assert (config.env, config.secrets) == ({"S": "plain", "b.c": ""}, ("A",))


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("2GB", 2 * 10**9),
        (" 512 mb", 512 * 10**6),
        ("1.5GiB", 3 * 2**29),
        ("2.01GB", 2_010_000_000),
        ("123456789", 123456789),
    ],
)
def test_a_memory_limit_is_shown_as_it_can_be_typed(text, size):
    assert size_bytes("memory", text) == size_bytes("memory", entries(ModelConfig(memory=size))["memory"]) == size


@pytest.mark.parametrize("text", ["2", "0", "512", "2G", "1,5GB", "0GB", "-1GB", "much"])
def test_an_ambiguous_memory_limit_is_refused(text):
    with pytest.raises(InvalidArgument):
        changed(NO_CONFIG, ModelConfig(memory=size_bytes("memory", text)))


@pytest.mark.parametrize(
    "fields",
    [
        *(
            {"hosts": (host,)}
            for host in ("", "a:80", "http://a", "*.a", "a..b", "10.0.0.1", "localhost", "a.localhost", "a\n")
        ),
        *({"health": path} for path in ("health", "/a b", "/a\n", "/a#b", "/" * 600)),
        {"public": True},
        {"env": {"HOME": "/"}},
        {"env": {"A": ""}, "secrets": ("A",)},
        {"min_workers": 3, "max_workers": 2},
        {"workers": -1},
        {"network": (0,)},
    ],
)
def test_a_wrong_value_is_refused(fields):
    with pytest.raises(InvalidArgument):
        changed(NO_CONFIG, ModelConfig(**fields))


@pytest.mark.parametrize("key", ["THRESHOLD", "", "memory.2GB"])
def test_an_unknown_key_is_refused(key):
    with pytest.raises(InvalidArgument):
        changed(FULL, NO_CONFIG, [key])


def test_flags_override_the_name_which_overrides_the_file():
    sources = {
        "model.toml": ModelConfig(env={"A": "3", "B": "3", "C": "3"}),
        "config": ModelConfig(env={"A": "2", "B": "2"}, network=(1,), min_workers=2),
        "deploy": ModelConfig(secrets=("A",), network=(2,), workers=1),
    }
    assert {one.key: one.source for one in settings_of(sources) if not one.overridden_by} == {
        "secret.A": "deploy",
        "env.B": "config",
        "env.C": "model.toml",
        "network.1": "config",
        "network.2": "deploy",
        "workers": "deploy",
    }


def test_a_client_reads_the_settings_of_a_later_release():
    assert StoredConfig("ana", {"workers": 2, "later": "x"}).config == ModelConfig(workers=2)


@pytest.mark.parametrize(
    ("typed", "value"),
    [("a\n", "a"), ("a\r\n", "a"), ("a\nb\n", "a\nb\n"), ("a\r\nb\r\n", "a\r\nb\r\n"), ("a\nb", "a\nb")],
)
def test_only_a_secret_of_one_line_loses_its_line_break(monkeypatch, typed, value):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(typed.encode())))
    assert read_secret("", "") == value


@pytest.mark.parametrize("field", ["load_timeout", "request_timeout"])
def test_a_timeout_has_a_unit_a_limit_and_needs_an_upgrade(field):
    assert [timeout_seconds(field, one) for one in ("15m", "120s", "90", 7)] == [900, 120, 90, 7]
    assert version_needed(ModelConfig(**{field: 1}))[0] == 10
    for wrong in ("0", "2h", "soon", -1, 3601):
        with pytest.raises(InvalidArgument, match="3600"):
            changed(NO_CONFIG, ModelConfig(**{field: timeout_seconds(field, wrong)}))


@pytest.mark.parametrize(("setting", "of_toml", "applied"), [(0, None, GPU_LOAD_S), (0, 60, 0), (30, 60, 30)])
def test_the_load_timeout_of_gpus_yields_to_the_setting_and_to_model_toml(setting, of_toml, applied):
    config = ModelConfig(load_timeout=setting)
    assert TimeoutSettings.of(config, has_cards=True).beside(of_toml).load_s == applied
    assert TimeoutSettings.of(config).beside(of_toml).load_s == setting
