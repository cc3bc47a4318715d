# `idunno service`: units in a folder of the test's own, which no systemd reads.
import configparser
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from idunno.node.admin.init_and_join import init
from tests.needs import needs


@pytest.fixture
def node(tmp_path):
    directory = tmp_path / "100% $HOME" / "node"
    init(directory, "127.0.0.1:7400", "one", "")
    return directory


def install(idunno, node, *more):
    return idunno.ok(
        "service", "install", "--dir", str(node), "--units", str(node.parents[1] / "units"), "--json", *more
    )


def test_a_unit_starts_the_node_at_boot_as_its_owner_and_after_its_death(idunno, node):
    (unit,) = install(idunno, node, "--system").json["units"]
    file = Path(unit["file"])
    read = configparser.ConfigParser(interpolation=None)
    read.read(file)
    words = shlex.split(read["Service"]["ExecStart"].replace("%%", "%"))
    assert words == [sys.executable, "-P", "-m", "idunno.node", "--dir", str(node).replace("$", "$$")]
    assert (read["Service"]["Restart"], read["Service"]["User"]) == ("on-failure", node.owner())
    assert read["Service"]["TimeoutStopSec"] == "195"  # longer than a drain, an app's shutdown and the rest of a stop
    assert (file.parent / "multi-user.target.wants" / file.name).resolve() == file
    assert install(idunno, node, "--system").json["units"] == [unit]

    idunno.ok("service", "uninstall", "--system", "--dir", str(node), "--units", str(file.parent))
    assert [path.name for path in file.parent.rglob("*")] == ["multi-user.target.wants"]


@pytest.mark.slow
@needs("systemd-analyze", "systemd")
def test_systemd_finds_no_fault_in_the_unit(idunno, node):
    (unit,) = install(idunno, node, "--system").json["units"]
    done = subprocess.run(["systemd-analyze", "verify", unit["file"]], capture_output=True, text=True, check=False)
    assert unit["unit"] not in done.stderr


def test_a_unit_of_a_user_names_no_user(idunno, node):
    answer = install(idunno, node, "--user").json
    text = Path(answer["units"][0]["file"]).read_text()
    assert "User=" not in text
    assert "WantedBy=default.target" in text
    assert answer["start"].startswith("systemctl --user")


def test_a_file_of_somebody_else_stays(idunno, node):
    file = Path(install(idunno, node).json["units"][0]["file"])
    file.write_text("[Unit]\n")
    for verb in ("install", "uninstall"):
        assert "move it away" in idunno("service", verb, "--dir", str(node), "--units", str(file.parent)).err
    assert file.read_text() == "[Unit]\n"


def test_a_path_that_would_add_a_line_to_the_unit_is_refused(idunno, node, tmp_path):
    moved = node.rename(tmp_path / "a\nUser=root")
    assert "without quotes" in idunno("service", "install", "--dir", str(moved), "--units", str(tmp_path / "units")).err
    assert not (tmp_path / "units").exists()


def test_a_node_keeps_the_unit_that_was_named_for_it(idunno, node):
    (unit,) = install(idunno, node, "--name", "idunno").json["units"]
    assert unit["unit"] == "idunno.service"
    assert install(idunno, node).json["units"] == install(idunno, node, "--name", unit["unit"]).json["units"] == [unit]
    place = ["--dir", str(node), "--units", str(Path(unit["file"]).parent)]
    assert "idunno.service" in idunno("service", "install", *place, "--name", "second").error
    assert idunno.ok("service", "uninstall", *place, "--json").json["units"] == [unit]


@pytest.mark.parametrize("words", [["--name", "../up"], ["--name", "a b"], ["--python", "/no/python"]])
def test_a_wrong_name_or_python_writes_nothing(idunno, node, tmp_path, words):
    assert idunno("service", "install", "--dir", str(node), "--units", str(tmp_path / "units"), *words).error
    assert not (tmp_path / "units").exists()


def test_the_python_of_another_environment_is_not_resolved(idunno, node, tmp_path):
    (tmp_path / "python").symlink_to(sys.executable)
    (unit,) = install(idunno, node, "--python", str(tmp_path / "python")).json["units"]
    assert f'ExecStart="{tmp_path}/python"' in Path(unit["file"]).read_text()
