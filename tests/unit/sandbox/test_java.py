from pathlib import Path

from idunno.sandbox.child import java


def runtime(home: Path) -> str:
    for name in (java.LIBRARY, "bin/java"):
        (home / name).parent.mkdir(parents=True)
        (home / name).touch(0o755)
    return str(home.resolve())


def test_java_home_wins_if_it_has_a_runtime_and_else_the_path_is_followed(tmp_path):
    named, linked = runtime(tmp_path / "named"), runtime(tmp_path / "linked")
    (tmp_path / "java").symlink_to(f"{linked}/bin/java")
    assert java.find_home({"JAVA_HOME": named, "PATH": str(tmp_path)}) == named
    assert java.find_home({"JAVA_HOME": str(tmp_path), "PATH": str(tmp_path)}) == linked
    assert java.find_home({"JAVA_HOME": str(tmp_path), "PATH": f"{tmp_path}/absent"}) == ""


def test_configuration_with_passwords_stays_unreadable():
    for name in ("conf/management/jmxremote.password", "conf/net.properties", "conf/security/server.jks"):
        assert not any(Path("/jdk", name).is_relative_to(one) for one in java.readable("/jdk"))
    assert java.readable("") == []
