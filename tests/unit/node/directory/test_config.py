from __future__ import annotations

from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.node.directory.config import (
    CONFIG_FILE,
    NodeConfig,
    http_addresses,
    load_config,
    parse_address,
    save_config,
)


def test_what_is_saved_is_loaded(tmp_path: Path) -> None:
    config = NodeConfig(name="n1", listen="127.0.0.1:7400", zone='rack "7" \\ left', warm_runner=False, slots=3)
    save_config(tmp_path, config)
    assert load_config(tmp_path) == config


def test_a_certificate_is_looked_for_in_the_nodes_directory(tmp_path: Path) -> None:
    save_config(tmp_path, NodeConfig(name="n1", listen="127.0.0.1:7400", http_certificate="c.pem", http_key="/k.pem"))
    config = load_config(tmp_path)
    assert (config.http_certificate, config.http_key) == (str(tmp_path / "c.pem"), "/k.pem")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("name = 'n1'", "listen must be set"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\ncolour = 'red'", "unknown field 'colour'"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nslots = 'two'", "slots must be int"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nslots = -1", "slots=-1"),
        ("name = 'n1'\nlisten = '127.0.0.1'", "is not an address"),
        ("name = 'n/1'\nlisten = '127.0.0.1:1'", "cannot name a node"),
        ("name = 'n1'\nlisten = '0.0.0.0:1'", "`--advertise HOST:PORT`"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nscheduler_works = 'maybe'", "auto, always or never"),
        ("name = ", "Invalid value"),
        ("name = 'n1'\nhttp = 'off'\nlisten = '127.0.0.1:1'\nhttp = []", "http is set twice, in lines 2 and 4"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nhttp = 'triton@127.0.0.1:80'", "unknown protocol 'triton'"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nhttp_key = 'k.pem'", "http_certificate and http_key"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nhttp = ['127.0.0.1:8000', 'x']", "is not an address"),
        ("name = 'n1'\nlisten = '127.0.0.1:1'\nhttp = 8000", "http must be str"),
        pytest.param(f"name = 'n1'\nlisten = '127.0.0.1:1'\nhttp = {['127.0.0.1:80+'] * 65}", "64", id="many"),
    ],
)
def test_a_bad_file_is_one_line_that_names_the_field(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / CONFIG_FILE).write_text(text)
    with pytest.raises(InvalidArgument) as caught:
        load_config(tmp_path)
    assert said in str(caught.value)
    assert "\n" not in str(caught.value)


def test_addresses() -> None:
    assert parse_address("127.0.0.1:7400") == ("127.0.0.1", 7400)
    assert parse_address("[::1]:80") == ("::1", 80)
    for bad in ("", "host", "host:", ":80", "host:0", "host:65536", "a b:1", "::1:80", "http://x:1"):
        with pytest.raises(InvalidArgument):
            parse_address(bad)


def test_where_to_answer_over_http(tmp_path: Path) -> None:
    head = "name = 'n1'\nlisten = '127.0.0.1:1'\n"
    for text, wanted in (
        ("", [("127.0.0.1", 8000, True, "")]),
        ("http = 'off'", []),
        ("http = []", []),
        ("http = ['127.0.0.1:80', '[::1]:81+']", [("127.0.0.1", 80, False, ""), ("::1", 81, True, "")]),
        ("http = '0.0.0.0:80'", [("0.0.0.0", 80, False, "")]),
    ):
        (tmp_path / CONFIG_FILE).write_text(head + text)
        config = load_config(tmp_path)
        assert [one[:4] for one in http_addresses(config.http)] == wanted
        save_config(tmp_path, config)
        assert load_config(tmp_path) == config
