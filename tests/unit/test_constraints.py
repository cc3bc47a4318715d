"""constraints.txt agrees with pyproject.toml. If not, run scripts/constraints."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

TOP = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((TOP / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
PYTHONS = [line.split()[-1] for line in PROJECT["classifiers"] if "Python :: 3." in line]


@pytest.fixture(scope="module")
def pins():
    lines = (TOP / "constraints.txt").read_text().splitlines()
    return [Requirement(line) for line in lines if line and not line.startswith("#")]


@pytest.fixture(scope="module")
def requirements():
    extras = [line for name, lines in PROJECT["optional-dependencies"].items() if name != "models" for line in lines]
    tools = PYPROJECT["build-system"]["requires"] + PYPROJECT["dependency-groups"]["release"]
    return [one for one in map(Requirement, PROJECT["dependencies"] + extras + tools) if one.name != "idunno"]


def test_every_line_is_one_version_from_any_index(pins):
    assert [pin for pin in pins if pin.extras or [one.operator for one in pin.specifier] != ["=="]] == []
    assert "://" not in (TOP / "constraints.txt").read_text()


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize(
    ("system", "machine"), [("Linux", "x86_64"), ("Linux", "aarch64"), ("Darwin", "arm64"), ("Darwin", "x86_64")]
)
def test_every_requirement_has_one_pin_in_its_range(pins, requirements, python, system, machine):
    environment = {
        "python_version": python,
        "python_full_version": f"{python}.2",
        "platform_system": system,
        "sys_platform": system.lower(),
        "platform_machine": machine,
    }

    def applying(lines):
        return [one for one in lines if one.marker is None or one.marker.evaluate(environment)]

    versions = {pin.name: one.version for pin in applying(pins) for one in pin.specifier}
    assert len(versions) == len(applying(pins))
    for requirement in applying(requirements):
        version = versions.get(canonicalize_name(requirement.name))
        assert version is not None, f"{requirement} has no pin: run scripts/constraints"
        assert version in requirement.specifier, f"{requirement} is pinned to {version}: run scripts/constraints"


@pytest.mark.parametrize("machine", ["x86_64", "arm64"])
@pytest.mark.parametrize("darwin", range(20, 27))
def test_a_mac_is_asked_only_for_releases_with_a_wheel(machine, darwin):
    kernel = f"Darwin Kernel Version {darwin}.6.0: Mon Jul 29 21:14:30 PDT 2024; root:xnu-10063.141.2~1/RELEASE"
    mac = {"sys_platform": "darwin", "platform_machine": machine, "platform_version": kernel}
    core = map(Requirement, PROJECT["dependencies"])
    wanted = {one.name: one.specifier for one in core if one.marker is None or one.marker.evaluate(mac)}
    assert ("onnxruntime" in wanted) == (machine == "arm64" and darwin >= 23)
    assert ("49.0.0" in wanted["cryptography"]) == (machine == "arm64")
