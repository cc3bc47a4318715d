# Stand-ins for machines: Debian 12 under systemd-nspawn, each with systemd as PID 1, sshd and sudo,
# on the bridge of pods.py. They share one read-only tree, which is kept in .venv-deploy.
from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.cluster.harness import TOP, until
from tests.deploy.pods import SUBNET, ip
from tests.deploy.programs import run

TREE = TOP / ".venv-deploy" / "host"
BOOT = """
echo $$ >"$0/cgroup.procs"
exec unshare --cgroup --pid --kill-child --mount-proc sh -ec '
  mount -t cgroup2 none /sys/fs/cgroup
  mount -t tmpfs none /run
  rm -rf work/work
  mount -t overlay none -o "lowerdir=$0,upperdir=upper,workdir=work,volatile" root
  exec systemd-nspawn --boot --directory=root --register=no --keep-unit --link-journal=no --resolv-conf=off \
    --console=read-only --system-call-filter="landlock_create_ruleset landlock_add_rule landlock_restrict_self" "$@"
' "$@"
"""


def own_control_group():
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line]
    if not mounts or not os.access(mounts[0], os.W_OK):
        pytest.skip("there is no hierarchy of cgroup2 to write to")
    own = next(line[4:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    return Path(mounts[0], own)


def remove_control_group(group):
    until(lambda: "populated 0" in (group / "cgroup.events").read_text(), "an empty control group")
    for folder, _, _ in os.walk(group, topdown=False):
        os.rmdir(folder)


def make_tree():
    if not (TREE / "etc/os-release").exists() or (TREE / "debootstrap").exists():
        shutil.rmtree(TREE, ignore_errors=True)
        packages = "--include=systemd,systemd-sysv,dbus,openssh-server,sudo,python3-venv"
        run("debootstrap", "--variant=minbase", packages, "bookworm", TREE, timeout_s=1800)
    if not (TREE / "home/admin").exists():
        (TREE / "etc/sudoers.d/admin").write_text("Defaults !fqdn\nadmin ALL=(ALL) NOPASSWD: ALL\n")
        (TREE / "etc/machine-id").write_text("")
        run("systemctl", "--root", TREE, "mask", "timers.target")
        run("chroot", TREE, "/usr/sbin/useradd", "--create-home", "admin")
    if not any(TREE.glob("var/cache/apt/archives/crun_*")):  # the hosts reach no mirror
        download = ["install", "--download-only", "--yes", "--no-install-recommends"]
        run("chroot", TREE, "apt-get", "update")
        run("chroot", TREE, "apt-get", *download, "podman", "crun", "runc", "uidmap", timeout_s=1800)


def make_ssh_config(folder):
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    (folder / "known_hosts").write_text(f"{SUBNET}.*,? {(TREE / 'etc/ssh/ssh_host_ed25519_key.pub').read_text()}")
    (folder / "ssh_config").write_text(
        f"User admin\nIdentityFile {folder}/key\nIdentityAgent none\nBatchMode yes\n"
        f"UserKnownHostsFile {folder}/known_hosts\nUpdateHostKeys no\n"
    )


class Host:
    """`shared` maps its paths to folders of this machine, which it may read."""

    def __init__(self, network, name, number, shared):
        self.network, self.name, self.address = network, name, f"{SUBNET}.{number}"
        self._space, self._folder = f"{network.hub}-{name}", network.folder / name
        self._shared = {**shared, "/home/admin/.ssh/authorized_keys": network.folder / "key.pub"}
        self._group = own_control_group() / self._space
        self._ssh = [*network.enter(network.hub), "ssh", "-nF", network.folder / "ssh_config", self.address]

    def __enter__(self):
        for part in ("upper/etc", "work", "root"):
            (self._folder / part).mkdir(parents=True)
        (self._folder / "upper/etc/hostname").write_text(self.name)
        (self._folder / "upper/etc/hosts").write_text(self._hosts_file())
        run("ip", "netns", "add", self._space)
        link = f"link add to-{self.name} type veth peer name eth0 netns {self._space}"
        ip(self.network.hub, link, f"link set to-{self.name} master bridge0 up")
        ip(self._space, f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up")
        self.power_on()
        return self

    def _hosts_file(self):
        """As Debian writes it, with the other hosts that tests may add."""
        others = "".join(f"{SUBNET}.{ord(name)} {name}\n" for name in "abcd" if name != self.name)
        return f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n{others}"

    def __exit__(self, *_):
        self.power_off()
        run("ip", "netns", "delete", self._space)
        shutil.rmtree(self._folder)

    @property
    def pid(self):
        """Of the parent of its systemd-nspawn."""
        return self._process.pid

    def power_on(self):
        self._group.mkdir()
        binds = [f"--bind-ro={outside}:{inside}" for inside, outside in self._shared.items()]
        words = ["nsenter", f"--net=/run/netns/{self._space}", "sh", "-ec", BOOT, self._group, TREE, *binds]
        with self._folder.with_suffix(".log").open("ab") as log:
            self._process = subprocess.Popen(words, cwd=self._folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def power_off(self):
        if self._process.poll() is None:  # unshare passes no signal on
            os.kill(int(run("ps", "-o", "pid=", "--ppid", self._process.pid)), signal.SIGTERM)
        self._process.wait(120)
        remove_control_group(self._group)

    def wait_for_ssh(self):
        def answers():
            assert self._process.poll() is None, self._folder.with_suffix(".log").read_text()
            return subprocess.run([*self._ssh, "true"], capture_output=True, timeout=60, check=False).returncode == 0

        until(answers, f"sshd of {self.name}", timeout_s=120)

    def sudo(self, *words):
        return run(*self._ssh, "cd / && " + shlex.join(["sudo", *map(str, words)]), timeout_s=600).strip()

    def idunno(self, *words, program="idunno"):
        return json.loads(self.sudo("-u", "idunno", program, "--cluster=/var/lib/idunno/node", *words, "--json"))

    def process(self):
        """What differs after each start of its node."""
        return self.sudo("systemctl", "show", "--value", "--property=InvocationID", "idunno*")
