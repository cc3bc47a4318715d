import pytest

from tests.containers.commands.conftest import DOCKERFILE
from tests.containers.drill.machines import FILES, PYTHON, plain_machine


@pytest.mark.core
def test_a_node_without_root_runs_commands_with_pipes_and_with_a_terminal(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        machine.install_podman()
        machine.idunno("up", "--nodes", 1)
        engine.save(engine.build("localhost/operated", DOCKERFILE), machine.files / "image.tar").chmod(0o644)
        machine.idunno("deploy", "api", f"image:{FILES}/image.tar", "--port", 8080)
        command = f"{PYTHON} -m idunno exec api --"
        script = "id -u; cat /dev/stdin; (setsid sleep 999 &); exit 7"
        assert machine.as_user("sh", "-c", f"{command} sh -c '{script}'; echo $?", given="input\n").split() == [
            "1001",
            "input",
            "7",
        ]
        assert not [one for one in machine.processes() if "sleep 999" in one.command]
        interrupt = f"mkfifo /tmp/out; {command} sh -c 'trap \"exit 9\" INT; echo; sleep 999' > /tmp/out &"
        assert machine.as_user("bash", "-mc", f"{interrupt} read < /tmp/out; kill -INT $!; wait $!; echo $?") == "9\n"
        on_terminal = f"import pty; pty.spawn('{command} tty'.split())"
        assert machine.as_user(PYTHON, "-c", on_terminal).split() == ["/dev/pts/0"]
