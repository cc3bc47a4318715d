"""A volume's sender, as far as gates see it. The test plays the app's writes and the secondary."""

import asyncio
import socket

from idunno.ipc.gate import ALWAYS, GatePage, receive_mark, wake


class FakeSender:
    def __init__(self):
        self.page, self.logged, self.links, self.wanted = GatePage(), 0, [], {}
        self.page.set_safe(0, ALWAYS)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()
        self.page.close()

    def open_gate(self):
        own, other = socket.socketpair()
        self.page.offer(own)
        self.links.append(own)
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(own, self._on_readable, own)
        return other

    def write(self):
        self.logged += 1
        self.page.set_logged(self.logged)

    def acknowledge(self, position=None, lease_end_ns=ALWAYS):
        self.page.set_safe(self.logged if position is None else position, lease_end_ns)
        self._wake(*self.wanted)

    def end(self):
        for link in list(self.links):
            self._close(link)

    def _on_readable(self, link):
        if (mark := receive_mark(link)) is None:
            self._close(link)
            return
        self.wanted[link] = mark
        if self.page.may_leave(mark):
            self._wake(link)

    def _wake(self, *links):
        for link in links:
            wake(link)
            if self.page.may_leave(self.wanted[link]):
                del self.wanted[link]

    def _close(self, link):
        self._loop.remove_reader(link)
        self.links.remove(link)
        self.wanted.pop(link, None)
        link.close()
