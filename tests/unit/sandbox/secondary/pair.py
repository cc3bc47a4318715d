"""A real sender and receiver, for which the test plays both nodes and the app."""

import os
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from idunno.formats.volume_copies import DELETED_FILE
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.fuse.mounting import mount
from idunno.sandbox.kept import deleted, lending
from idunno.sandbox.secondary import messages
from idunno.sandbox.secondary.messages import Offer
from idunno.sandbox.volumes import trees
from tests.unit.sandbox.kept.node import WORKING, read, write

WAIT_S = 60


class Pair:
    """Use it in a private mount namespace."""

    def __init__(self, node, held: ExitStack):
        self.node, self._held, self._receivers, self._is_filled = node, held, 0, False
        self._sender = self._start("sender", node.volume)
        self.rest()

    def begin_fill(self):
        self._ask(messages.ALONE, messages.ALONE)
        self._receivers += 1
        self.secondary = write(self.node.directory / f"secondary-{self._receivers}/files", {})
        receiver, key = self._start("receiver", self.secondary.parent), os.urandom(32).hex()
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as one:
            with server.accept()[0] as other:
                messages.send(receiver, messages.PAIR, key, descriptor=other.fileno())
            messages.send(self._sender, messages.PAIR, key, descriptor=one.fileno())
        self._is_filled = False

    def await_fill(self):
        if not self._is_filled:
            self._await(messages.FILLED)

    def rest(self):
        return self._ask(messages.REST, messages.RESTED)

    def start_sandbox(self, app):
        """Returns the app's working directory, as it sees that."""
        link = self._announce()
        top = self._mount(link, Offer({"own": str(app.root), "files": str(self.node.top)}, (), "files", "own"))
        app.lend()  # nothing is cached yet
        self._confirm(link)
        self.declared = top / "files"
        return top / "own" / WORKING

    def start_container(self, app):
        link, layer = self._announce(), app.root.parent
        app.lend()
        write(layer / "work", {})
        top = self._mount(
            link,
            Offer({"layer": str(layer), "files": str(self.node.top)}, (), "files", "layer/diff", overlaid=["layer"]),
        )
        self._confirm(link)
        merged = write(self.node.directory / "merged", {})
        options = f"lowerdir={':'.join(app.layer.lower)},upperdir={top}/layer/diff,workdir={top}/layer/work,userxattr"
        subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", merged], check=True)
        self._mounts.append(merged)
        lending.remove_hidden(app.hidden, merged)
        self.declared = top / "files"
        return merged / "app"

    def loaded(self, app):
        self._ask(messages.LOADED, messages.LOADED)
        app.loaded()

    def unmount(self):
        while self._mounts:
            subprocess.run(["umount", "--lazy", self._mounts.pop()], check=True)

    def stored(self):
        """The secondary's files and deletions, once it has all changes so far."""
        self.await_fill()
        trees.sync(self.declared)  # it waits as for an app with a network
        tree = read(self.secondary)
        tree.pop(DELETED_FILE, None)
        return tree, deleted.read(self.secondary)

    def _announce(self):
        link, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            messages.send(self._sender, messages.PROCESS, True, descriptor=theirs.fileno())
        link.settimeout(WAIT_S)
        return self._held.enter_context(link)

    def _mount(self, link, offer):
        top = write(self.node.directory / "mount", {})
        device = mount(str(top))
        self._mounts = [top]
        messages.send(link, messages.MOUNTED, offer, descriptor=device)
        os.close(device)
        return top

    def _confirm(self, link):
        messages.send(link, messages.LENT)
        assert messages.receive(link)[0] == [messages.LENT]

    def _ask(self, message, response):
        messages.send(self._sender, message)
        return self._await(response)

    def _await(self, wanted):
        while True:
            name, *arguments = messages.receive(self._sender)[0]
            assert name != messages.BROKEN, arguments
            self._is_filled = name == messages.FILLED or self._is_filled
            if name == wanted:
                return arguments

    def _start(self, module, folder: Path):
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            command = helper_command(module, str(os.getpid()), str(folder), "", package="secondary")
            process = self._held.enter_context(subprocess.Popen(command, stdin=theirs))
        self._held.callback(process.kill)
        ours.settimeout(WAIT_S)
        return self._held.enter_context(ours)
