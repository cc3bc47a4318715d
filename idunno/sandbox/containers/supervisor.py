"""The process that runs one container for a runner (child/container.py).

It ends when the runner does, or when any of its threads fails, and the enclosure ends with it.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from idunno.ipc import refusals as refusals_file
from idunno.ipc.thread_variables import container_defaults, owners_variable
from idunno.models.hosted.link_advice import Caller
from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.caches.plan import CachePlan
from idunno.sandbox.cards.plan import CardPlan
from idunno.sandbox.child.container import CARDS, ContainerPlan, Start, Started, helper_command, send
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.containers import creation, stopping
from idunno.sandbox.containers.enclosure import HOME, Enclosure
from idunno.sandbox.containers.execution import CommandServer
from idunno.sandbox.containers.links import Links
from idunno.sandbox.containers.network import DNS_PORT, Network, link_address
from idunno.sandbox.containers.refusals import Refusals
from idunno.sandbox.containers.users import new_users
from idunno.sandbox.metering.meter import Meter
from idunno.sandbox.migrations.mounts import MountedHooks
from idunno.sandbox.volumes import replaced_links
from idunno.sandbox.volumes.layout import VolumeMount

CHUNK_BYTES: Final = 64 * 1024
KEPT_BYTES: Final = 4 * 1024
"""The end of the output, which says why a start has failed."""
_NOISE: Final = re.compile(
    rb"%b\n|Error: unable to start container .{0,200}no logs from conmon.*\n" % creation.NAME.encode()
)
"""What `podman start` adds to the container's output."""


class Supervisor:
    """The life of one container. Raises OSError."""

    def __init__(
        self, plan: ContainerPlan, link: socket.socket, enclosure: Enclosure, caches: OpenCaches | None
    ) -> None:
        self._plan, self._link, self._enclosure, self._caches = plan, link, enclosure, caches
        self._network = Network(enclosure.namespace("net"))
        self._last_output = b""
        self._image = creation.ImageSettings()
        self._links: dict[str, replaced_links.WatchedLink] = {}
        self._killed_in_order = threading.Event()

    def serve(self) -> None:
        """Returns when the runner has ended."""
        joined = [one for one in (self._enclosure.users.parent, self._network.inside) if one is not None]
        socket.send_fds(self._link, [b"\n"], joined)
        self._inspect_image()
        lines = self._link.makefile("rb")
        if not (line := lines.readline()):
            return
        start = Start(*json.loads(line))
        _begin(self._run, start)
        while (line := lines.readline()) and json.loads(line) == CARDS:
            send(self._link, self._meter.has_open(CardPlan(*self._plan.cards).files))
        if line:
            number = stopping.signal_number(start.stop_signal or self._image.stop_signal)
            _begin(stopping.terminate, creation.first_process(self._enclosure), number, self._killed_in_order.set)
        while lines.read1():
            pass

    def _inspect_image(self) -> None:
        """Begin that while the runner imports its modules, which shortens each start."""
        thread = ThreadPoolExecutor(1)
        self._inspection = thread.submit(creation.image_settings, self._enclosure, self._plan.image)
        thread.shutdown(wait=False)

    def _run(self, start: Start) -> None:
        self._refusals = Refusals(self._plan.own, self._plan.ports, start.variables, Caller(*start.caller))
        try:
            inside = [*self._open_network(start.own_ports), *self._open_links(start)]
            output = self._start(start)
        except OSError as error:
            send(self._link, Started(str(error)))
            return
        first, usage = creation.first_process(self._enclosure), UsageFile(self._plan.usage)
        commands = CommandServer(self._enclosure, first)
        self._meter = Meter(first, self._plan.scratch, usage, self._layer.kinds, self._caches, commands.processes)
        saver = replaced_links.LinkSaver(list(self._links.values()))
        _begin(self._meter.watch_processes, saver.check)
        _begin(self._meter.watch_files)
        _begin(saver.save_when_due)
        _begin(commands.serve, socket.socket(fileno=self._plan.commands), self._meter.measure_now)
        relayed = [os.fstat(one.fileno()).st_ino for one in inside]
        send(self._link, Started("", relayed, owners_variable(self._variable_names(start))))
        _begin(self._hooks.report_failure, partial(send, self._link))
        output.join()
        status = creation.exit_status(self._enclosure)
        if self._killed_in_order.is_set():  # the kill stands for the signal that process 1 ignores
            status = 128 + signal.SIGTERM
        for link in self._links.values():
            link.save_replacement()
        send(self._link, status)

    def _open_network(self, own_ports: Sequence[int]) -> list[socket.socket]:
        """Returns the listeners at which the container's localhost leads to the machine's."""
        network, ports, refusals = self._network, self._plan.ports, self._refusals
        links = [(link_address(number), port) for number, (_, port, _) in enumerate(self._plan.links)]
        _begin(refusals.watch_connections, network.outgoing_packets(), links)
        _begin(refusals.watch_localhost, network.local_packets(), {port: host for host, port, _ in self._plan.links})
        if not ports:
            _begin(refusals.refuse_look_ups, network.name_server())
            return []
        relayed = [port for port in ports if port not in (*own_ports, DNS_PORT)]
        inside = network.listeners(network.inside, relayed)
        _begin(_run_relay, [network.name_server(), *network.listeners(network.outside, ports), *inside], refusals)
        return inside

    def _open_links(self, start: Start) -> list[socket.socket]:
        links = Links(self._plan, self._network, start.variables.get("PORT", ""), self._refusals.on_port_taken)
        for loop in links.loops:
            _begin(loop)
        return links.inside

    def _start(self, start: Start) -> threading.Thread:
        """Returns the thread that passes on the container's output."""
        enclosure = self._enclosure
        self._image = self._inspection.result()
        self._layer = creation.layer_of(enclosure, self._image, start.variables, self._plan.images)
        self._layer.record(Path(self._plan.scratch).parent)
        command = self._with_init(start) if start.has_init else start.command
        has_ports, linked = bool(self._plan.ports), [host for host, _, _ in self._plan.links]
        variables = container_defaults(self._variable_names(start), start.threads, os.cpu_count() or 1)
        variables |= start.variables
        options = creation.run_options(enclosure, variables, command, has_ports=has_ports, linked=linked)
        layers, hooks = map(enclosure.path, self._image.layers if start.migrates else ()), f"{HOME}/migrations"
        self._hooks = MountedHooks(layers, enclosure.path(hooks), hooks, enclosure.users.root_id)
        options += [f"--shm-size={self._plan.memory_bytes}", *self._hooks.options]
        if start.shm_bytes > self._plan.memory_bytes:
            refusals_file.warn(self._plan.own, _less_shared_memory(start.shm_bytes, self._plan.memory_bytes))
        if self._plan.volume or self._caches:
            self._create_with_mounts(options, start)
        else:
            creation.create(enclosure, options, self._plan.image, self._plan.scratch)
            creation.make_folders(enclosure, self._image.volumes)
        readable, writable = os.pipe()
        os.fchmod(writable, 0o622)  # servers open /dev/stdout, as any user
        podman = enclosure.begin_podman("start", creation.NAME, output=writable)
        os.close(writable)
        output = _begin(self._copy_output, readable)
        if podman.wait():
            output.join(timeout=1)
            raise OSError(creation.why_not_started(self._last_output))
        return output

    def _variable_names(self, start: Start) -> list[str]:
        return [*start.variables, *self._image.variable_names]

    def _with_init(self, start: Start) -> Sequence[str]:
        if why := creation.why_no_init(self._image.files(self._enclosure), self._variable_names(start)):
            refusals_file.warn(self._plan.own, f"`init: true` is not applied, because {why}: start the app with tini")
            return start.command
        return [*creation.INIT, *(start.command or self._image.command)]

    def _create_with_mounts(self, options: list[str], start: Start) -> None:
        from idunno.sandbox.containers import volume_mounts  # other containers need no tarfile

        enclosure, plan, warn = self._enclosure, self._plan, partial(refusals_file.warn, self._plan.own)
        files, volume, targets = volume_mounts.original_files(enclosure, plan.image), None, []
        if plan.volume:
            volume = volume_mounts.VolumeMounts(enclosure, VolumeMount(*plan.volume), files, self._layer)
            options = [*options, *volume.fill(start.command or self._image.command, warn)]
            targets = list(volume.targets)
        if self._caches is not None:
            sources = volume_mounts.cache_mounts(self._caches, files, self._image.user, targets, warn)
            options = [*options, *(f"--volume={source}:{target}" for target, source in sources.items())]
            targets += sources
        root = creation.create(enclosure, options, plan.image, plan.scratch)
        # Podman would give these to root.
        lacking = [str(target.parent) for target in sorted(targets) if not files.find(target.parent).exists()]
        creation.make_folders(enclosure, [*lacking, *self._image.volumes])
        if volume is not None:
            volume.lend(root)
            volume.cover(root)
            self._links = volume.link(warn)

    def _copy_output(self, pipe: int) -> None:
        while data := os.read(pipe, CHUNK_BYTES):
            self._last_output = (self._last_output + data)[-KEPT_BYTES:]
            sys.stderr.buffer.write(_NOISE.sub(b"", data))
            sys.stderr.buffer.flush()
            self._refusals.on_output(data)


def _less_shared_memory(wanted_bytes: int, limit_bytes: int) -> str:
    return (
        f"shm_size asks for {wanted_bytes / 1e6:,.0f} MB, but /dev/shm counts as memory, of which the container may "
        f"take {limit_bytes / 1e6:,.0f} MB: if it needs more, raise `idunno config --memory`, or model_memory in node.toml"
    )


def _run_relay(sockets: list[socket.socket], refusals: Refusals) -> None:
    descriptors = [one.fileno() for one in sockets]
    command = helper_command("relay", str(os.getpid()), *map(str, descriptors))
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, pass_fds=descriptors) as relay:
        for line in relay.stdout or ():
            name, is_unknown, _ = line.decode().rstrip().partition(" ")
            (refusals.on_unknown_host if is_unknown else refusals.on_look_up)(name)
    raise OSError(f"the relay for its ports has ended with status {relay.returncode}")


def _begin(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def _end_after(failure: threading.ExceptHookArgs) -> None:
    try:
        os.write(2, f"idunno: the container cannot be supervised: {failure.exc_value!r}\n".encode())
    finally:
        os._exit(1)


def main(encoded: str) -> None:
    plan = ContainerPlan(*json.loads(encoded))
    threading.excepthook = _end_after
    os.nice(plan.nice)
    try:
        volume = VolumeMount(*plan.volume) if plan.volume else None
        cards = CardPlan(*plan.cards) if plan.cards else None
        users = new_users()
        caches = OpenCaches(CachePlan(*plan.caches), users.root_id) if plan.caches else None
        enclosure = creation.enclosure_for(users, plan.scratch, plan.images, volume, cards, caches)
        Supervisor(plan, socket.socket(fileno=0), enclosure, caches).serve()
    except OSError as error:
        sys.exit(f"this node cannot run a container: {error}; `idunno doctor` on its machine names the fix")
    os._exit(0)  # the threads never end
