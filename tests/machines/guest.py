"""A Debian machine under QEMU, which needs no KVM. It has no route out, and SSH on loopback."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.cluster.harness import free_ports, until
from tests.deploy.programs import run
from tests.machines.disks import make_disk

STEP_S = 1800
"""The longest step takes 5 minutes of one core, and the host may be busy."""
WAIT_S = 120
"""By the guest's clock."""
QEMU = [
    *("qemu-system-x86_64", "-accel", "tcg", "-m", "3072", "-nodefaults", "-no-reboot", "-display", "none"),
    *("-cpu", "Westmere"),  # enough for numpy, and without AVX, which is slow to emulate
    *("-icount", "shift=0,sleep=on"),  # the clock counts instructions, so slow emulation causes no timeouts
    *("-kernel", "vmlinuz", "-initrd", "initrd.img", "-serial", "file:console", "-device", "virtio-rng-pci"),
    *("-drive", "file=disk,format=raw,if=virtio,cache=unsafe"),
]
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests norandmaps"
"""With fixed addresses, QEMU translates a library once, and not for each process."""
SSH_CONFIG = """
HostName 127.0.0.1
Port {port}
IdentityFile key
IdentitiesOnly yes
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel error
ControlMaster auto
ControlPath login-%r
ControlPersist yes
"""


class Guest:
    """Its accounts are `user`, who has idunno and sudo, `other`, and `root`, who only observes and
    prepares. Each stays logged in from its first command."""

    def __init__(self, folder: Path, *, selinux: bool) -> None:
        self._folder = folder
        self._kernel_options = KERNEL_OPTIONS + (" security=selinux enforcing=1" if selinux else "")
        self._qemu: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        port, console = free_ports(1), self._folder / "console"
        (self._folder / "ssh_config").write_text(SSH_CONFIG.format(port=port))
        console.write_text("")
        network = f"user,model=virtio-net-pci,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{port}-:22"
        self._qemu = subprocess.Popen([*QEMU, "-nic", network, "-append", self._kernel_options], cwd=self._folder)

        def is_up() -> bool:
            screen = console.read_text(errors="replace")
            assert self._qemu.poll() is None, screen
            return "login:" in screen and self.attempt("true", "root").returncode == 0

        until(is_up, f"the boot in {console}", timeout_s=STEP_S)

    def reboot(self) -> None:
        self.attempt("sudo systemctl reboot")  # the connection may end before the command
        self._qemu.wait(STEP_S)
        self.boot()

    def cut_power(self) -> None:
        """The guest's page cache is lost. A disk's own write cache is not modelled."""
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.wait(STEP_S)

    def log_out(self) -> None:
        """End the login of `user`, and wait until systemd has done what it does then.

        It acts after a delay, which has passed once it stops the units of a user who left later.
        """
        self.run("true", "other")
        for account in ("user", "other"):
            run("ssh", "-F", "ssh_config", "-O", "exit", f"{account}@guest", cwd=self._folder)
            self.wait_for(f"! pgrep --uid {account} sshd")
        self.wait_for("! pgrep --uid other")

    def attempt(self, commands: str, account: str = "user") -> subprocess.CompletedProcess[str]:
        began_s = time.monotonic()
        ssh = ["ssh", "-F", "ssh_config", f"{account}@guest", f"set -e\n{commands}"]
        done = subprocess.run(ssh, cwd=self._folder, input="", capture_output=True, text=True, timeout=STEP_S)
        output, taken_s = done.stdout[-3000:] + done.stderr[-3000:], time.monotonic() - began_s
        print(f"\n{account}$ {commands}\n{output}[exit {done.returncode}, {taken_s:.0f} s]", flush=True)  # noqa: T201
        return done

    def run(self, commands: str, account: str = "user") -> subprocess.CompletedProcess[str]:
        done = self.attempt(commands, account)
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
        return done

    def json(self, commands: str, account: str = "user") -> Any:
        return json.loads(self.run(commands, account).stdout)

    def wait_for(self, condition: str) -> None:
        self.run(f"until {condition} >/dev/null; do [ $SECONDS -lt {WAIT_S} ]; sleep 1; done", "root")

    def follow(self, message: str) -> None:
        """Run each command that a message of idunno prints, as it stands."""
        commands = re.findall(r"`([^`]+)`", message)
        assert commands, message
        for command in commands:
            self.run(command)

    def copy_in(self, source: Path, target: str) -> None:
        self.run(f"mkdir -p {Path(target).parent}")
        run("scp", "-F", "ssh_config", "-r", source, f"user@guest:{target}", cwd=self._folder, timeout_s=STEP_S)

    def http(self, path: str, options: str = "") -> Any:
        """A response of the node, once it serves `path`. This does not log `user` in."""
        retries = f"--retry {WAIT_S} --retry-max-time {WAIT_S} --retry-delay 1 --retry-connrefused"
        return self.json(f"curl -fsS {retries} {options} 127.0.0.1:8000{path}", "root")

    def service_findings(self) -> list[dict[str, Any]]:
        findings = self.json("idunno doctor --cluster ~/node --json")["findings"]
        return [finding for finding in findings if finding["check"] == "service"]


@contextmanager
def running(suite: str, wheel: Path, folder: Path, *, selinux: bool = False) -> Iterator[Guest]:
    """A new machine with idunno installed."""
    make_disk(suite, wheel, folder, selinux=selinux)
    guest = Guest(folder, selinux=selinux)
    try:
        guest.boot()
        yield guest
    finally:
        guest.cut_power()
        (folder / "disk").unlink()
