from __future__ import annotations

import json
import logging
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from idunno.base.errors import InvalidArgument
from idunno.gateway.process import NodeLogHandler
from idunno.node.system.logs import LINE_BYTES_MAX, JsonFormatter, ScreenFormatter, start_logging
from idunno.scheduler.state.printed_lines import LAST_LINES


def format_one(text: str, **extra: object) -> dict[str, object]:
    logger = logging.getLogger("idunno.sdfs")
    record = logger.makeRecord("idunno.sdfs", logging.WARNING, "f", 1, text, (), None, extra=extra)
    line = JsonFormatter("n1").format(record)
    assert "\n" not in line
    found: dict[str, object] = json.loads(line)
    return found


def test_a_line_is_a_fixed_phrase_and_named_fields() -> None:
    line = format_one("replica refused block", block="ab", copies=3)
    assert line["text"] == "replica refused block"
    assert (line["level"], line["node"], line["part"], line["block"], line["copies"]) == (
        "warning",
        "n1",
        "sdfs",
        "ab",
        3,
    )
    assert str(line["time"]).endswith("Z")
    assert len(str(line["time"])) == len("2026-01-01T00:00:00.000Z")


def test_a_line_cannot_be_forged_or_grow_without_bound() -> None:
    assert format_one("x", name_given='a\n{"text": "forged"}')["name_given"] == 'a\n{"text": "forged"}'
    logger = logging.getLogger("idunno.sdfs")
    record = logger.makeRecord("idunno.sdfs", logging.INFO, "f", 1, "x", (), None, extra={"huge": "y" * 10**6})
    assert len(JsonFormatter("n1").format(record)) <= LINE_BYTES_MAX


def test_no_exception_or_printed_line_brings_a_users_data_into_a_log() -> None:
    data, said = "MAR" + "KER", []  # a traceback shows the source
    try:
        try:
            float(data)
        except ValueError as error:
            raise ExceptionGroup(data, [InvalidArgument(data), FileNotFoundError(2, data, data)]) from error
    except ExceptionGroup:
        fields = {"name": "asyncio", "msg": f"Exception in callback f({data!r})", "exc_info": sys.exc_info()}
    record = logging.makeLogRecord(fields | {"levelno": logging.ERROR})
    NodeLogHandler(SimpleNamespace(log=lambda *line: said.append(str(line)))).emit(record)
    for line in (JsonFormatter("n1").format(record), ScreenFormatter().format(record), *said):
        assert data not in line
        assert all(part in line for part in ("float(data)", "ValueError", "invalid-argument", "No such file"))
    assert format_one("x", error=f"model m died{LAST_LINES}{data}")["error"] == "model m died"


@pytest.fixture
def log_file(tmp_path: Path) -> Iterator[Path]:
    """That to which this process logs."""
    before = logging.getLogger().handlers[:]
    path = tmp_path / "node.jsonl"
    start_logging(str(path), "n1")
    yield path
    logging.basicConfig(handlers=before or [logging.NullHandler()], force=True)
    logging.captureWarnings(False)


def texts(path: Path) -> list[str]:
    return [json.loads(line)["text"] for line in path.read_text().splitlines()]


def test_a_log_that_others_rename_is_begun_anew(log_file: Path) -> None:
    write = logging.getLogger("idunno.x").info
    write("one")
    renamed = log_file.rename(log_file.with_name("node.jsonl-20261222"))
    write("two")  # nobody has sent a signal
    assert (texts(renamed), texts(log_file)) == (["one"], ["two"])
    log_file.rename(log_file.with_name("node.jsonl-20261223"))
    log_file.touch()  # `create` of logrotate
    write("three")
    assert texts(log_file) == ["three"]
    log_file.unlink()
    write("four")
    assert texts(log_file) == ["four"]


def test_a_log_goes_on_when_its_folder_is_back(log_file: Path) -> None:
    away = log_file.parent.rename(log_file.parent.with_name("away"))
    logging.getLogger("idunno.x").info("lost")
    away.rename(log_file.parent)
    log_file.unlink()
    logging.getLogger("idunno.x").info("kept")
    assert texts(log_file) == ["kept"]


def test_a_log_that_cannot_be_written_costs_lines_not_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = logging.getLogger().handlers[:]
    handler = start_logging(str(tmp_path / "node.jsonl"), "n1")
    try:
        logging.getLogger("idunno.x").info("fine")

        def full(_: str) -> int:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(handler.stream, "write", full)
        logging.getLogger("idunno.x").info("lost")
        assert handler.lost == 1
    finally:
        logging.basicConfig(handlers=before or [logging.NullHandler()], force=True)
        logging.captureWarnings(False)
    assert json.loads((tmp_path / "node.jsonl").read_text().splitlines()[0])["text"] == "fine"


def test_a_line_about_another_node_still_names_its_writer() -> None:
    line = json.loads(JsonFormatter("n1").format(logging.makeLogRecord({"name": "wire", "node": "n2"})))
    assert (line["node"], line["other_node"]) == ("n1", "n2")


def test_a_line_that_is_cut_begins_with_its_time() -> None:
    record = logging.makeLogRecord({"name": "wire", "msg": "x" * LINE_BYTES_MAX})
    assert JsonFormatter("n1").format(record).startswith('{"time": "')
