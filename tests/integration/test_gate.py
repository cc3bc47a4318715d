"""`scripts/test`: what its options run, and how it ends."""

import shlex
import subprocess
import sys

import pytest

from tests.cluster.harness import TOP
from tests.gate.__main__ import RESULTS, run_option
from tests.gate.steps import CANNOT_RUN, FAILED, PASSED, Step
from tests.gate.suites import OPTIONS, Option, Suite
from tests.needs import needs

FOLDERS = {path.relative_to(TOP).parts[1] for path in TOP.glob("tests/**/test_*.py")}
OWN_SUITES = {"clients", "containers", "deploy", "links", "machines", "models", "pythons", "releases"}
PYTEST = f"env PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {shlex.quote(sys.executable)} -m pytest -q"


def steps_of(option):
    return [step for suite in OPTIONS[option].suites for step in suite.steps]


@pytest.mark.parametrize("option", ["--full", "--ci", "--all"])
def test_a_full_run_has_all_tiers_of_every_folder_once(option):
    commands = [step.command.split() for step in steps_of(option) if "--tier" not in step.command]
    for folder in FOLDERS - OWN_SUITES:
        assert sum(f"tests/{folder}" in words for words in commands) == 1, folder


def test_the_release_gate_has_the_steps_of_every_suite():
    names = [step.name for step in steps_of("--all")]
    assert len(names) == len(set(names))
    assert {step.name for option in OPTIONS.keys() - {"--fast"} for step in steps_of(option)} == set(names)
    assert all(any(f"tests/{folder}" in step.command for step in steps_of("--all")) for folder in FOLDERS)


@pytest.fixture
def gate(tmp_path, monkeypatch, capsys):
    """Runs suites in an empty folder. Returns whether they pass, and the table's row by step."""
    monkeypatch.chdir(tmp_path)

    def run(*suites, arguments=(), **options):
        has_passed = run_option(Option("", suites, **options), arguments)
        run.output = capsys.readouterr().out
        return has_passed, dict(line.split(None, 1) for line in run.output.splitlines() if " " in line)

    return run


def shell(name, code, **options):
    """It notes in build/ that it has run. It ignores the arguments for pytest."""
    return Step(name, shlex.join(["sh", "-c", f"echo {name} >>build/ran; {code}"]), **options)


def ran():
    names = (RESULTS.parent / "ran").read_text().split()
    (RESULTS.parent / "ran").write_text("")
    return names


@pytest.mark.parametrize("options", [{}, {"has_tests": False}, {"has_tests": False, "in_background": True}])
def test_any_step_fails_the_run_but_does_not_stop_it(gate, options):
    has_passed, rows = gate(Suite((shell("bad", "exit 1", **options), shell("good", "true"))))
    assert not has_passed
    assert (rows["bad"].startswith(FAILED), rows["good"].startswith(PASSED)) == (True, True)


def test_a_suite_whose_tools_fail_could_not_run(gate):
    has_passed, rows = gate(Suite((shell("first", "true"),), tools="false"), Suite((shell("second", "true"),)))
    assert (has_passed, rows["first"].startswith(CANNOT_RUN), ran()) == (False, True, ["second"])


def test_arguments_must_select_a_test_in_some_step(gate):
    none, some = shell("none", "exit 5"), shell("some", "true")
    assert gate(Suite((none, some)), arguments=["-k", "x"])[0]
    assert not gate(Suite((none,)), arguments=["-k", "x"])[0]
    assert not gate(Suite((none, some)))[0]


@needs("git")
def test_it_goes_on_where_it_has_stopped_only_on_the_same_code(gate, tmp_path):
    def commit():
        git = "git -c user.name=a -c user.email=a@example.org -c commit.gpgsign=false"
        subprocess.run(f"git init -q && git add . && {git} commit -qm a", shell=True, check=True)

    def run(*arguments):
        suite = Suite((shell("first", "true"), shell("second", "test -e build/fixed")))
        return gate(suite, arguments=arguments, resumes=True)[0], ran()

    (tmp_path / ".gitignore").write_text("build/\n")
    commit()
    assert run() == (False, ["first", "second"])
    (tmp_path / "build/fixed").touch()
    assert run() == (True, ["second"])
    assert run() == (True, [])
    assert run("-k", "other") == (True, ["first", "second"])
    for change in (lambda: (tmp_path / "new").write_text("1"), commit, lambda: (tmp_path / "new").write_text("2")):
        change()
        assert run() == (True, ["first", "second"])
    with pytest.raises(SystemExit):
        gate(Suite((shell("edits", "echo 3 >new"),)), resumes=True)


@pytest.mark.slow
def test_shards_run_each_test_once_and_any_of_them_fails_the_step(gate, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(TOP))
    for number in range(8):
        code = f"def test_it():\n    with open('build/ran', 'a') as ran: print({number}, file=ran)\n    assert {number} != 5"
        (tmp_path / f"test_{number}.py").write_text(code)
    assert not gate(Suite((Step("tests", f"{PYTEST} -p tests.tiers", shards=3),)))[0]
    assert sorted(ran()) == list("01234567")


@pytest.mark.slow
@pytest.mark.parametrize("allows_skips", [True, False])
def test_skipped_tests_are_listed_with_their_reasons_and_fail_in_ci(gate, tmp_path, allows_skips):
    (tmp_path / "test_one.py").write_text("import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('get curl')")
    (tmp_path / "test_two.py").write_text("import pytest\npytest.skip('get `gomp`', allow_module_level=True)")
    assert gate(Suite((Step("tests", PYTEST),)), allows_skips=allows_skips)[0] == allows_skips
    assert ("get curl" in gate.output, "get `gomp`" in gate.output) == (True, True)
