"""Seeded random operations on a folder. They depend only on the seed and on earlier outcomes, so
two file systems that behave alike give equal lists. This file imports only the standard library,
and runs as a script: see `play`."""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import random
import socket
import stat
import struct
import subprocess
import sys
import zlib
from pathlib import Path

NAMES = "a", "b", "c", "d", "é\udcff"
SIZES = 0, 1, 24, 4095, 4096, 4120, 20_000, 140_000
OPEN_MAX = 8
WEIGHTS = {
    "open": 16, "close": 6, "write": 12, "pwrite": 8, "read": 8, "ftruncate": 3, "truncate": 2, "rewrite": 3,
    "fstat": 4, "stat": 5, "list": 3, "mkdir": 5, "rmdir": 2, "unlink": 8, "rename": 6, "exchange": 2, "link": 4,
    "symlink": 1, "readlink": 1, "chmod": 3, "fchmod": 1, "chown": 2, "utime": 2, "lock": 3, "flock": 2, "sync": 1,
    "map": 4, "allocate": 2, "special": 1, "xattr": 2, "become": 1, "umask": 1,
}  # fmt: skip
LIBC = ctypes.CDLL(None, use_errno=True)


def play(folder, seed, count, *, without=(), users=(0,)):
    """Run the operations in a new process, and return each with its result or error. `without`:
    keys of WEIGHTS. `users`: the ids that it acts as and gives files to, as user and as group."""
    arguments = json.dumps([str(folder), seed, count, list(without), list(users)])
    command = [sys.executable, "-I", "-S", __file__, arguments]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout)


def tree(top):
    """All that is below a folder, by path: mode, owner, first name of the same inode, content."""
    found, first_names = {}, {}
    for path in sorted(Path(top).rglob("*")):
        status, name = path.lstat(), str(path.relative_to(top))
        content = None
        if stat.S_ISREG(status.st_mode):
            content = digest(path.read_bytes())
        elif stat.S_ISLNK(status.st_mode):
            content = os.readlink(path)
        found[name] = status.st_mode, status.st_uid, status.st_gid, first_names.setdefault(status.st_ino, name), content
    return found


def digest(data):
    return len(data), zlib.crc32(data)


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "")


class Player:
    """Each `do_` method returns a function and its arguments. Paths are in the current folder."""

    def __init__(self, seed, users):
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.users = users
        self.files = [os.open(NAMES[0], os.O_RDWR | os.O_CREAT, 0o666)]

    def step(self, name):
        function, *arguments = getattr(self, f"do_{name}")()
        try:
            outcome = function(*arguments)
        except OSError as error:
            outcome = errno.errorcode[error.errno]
        return name, [len(each) if isinstance(each, bytes) else each for each in arguments], outcome

    def path(self, is_fit=os.path.lexists):
        """One that is fit, most of the time."""
        for _ in range(self.pick((1, 30, 30, 30))):
            path = "/".join(self.random.choices(NAMES, k=self.pick((1, 2, 2, 3))))
            if is_fit(path):
                break
        return path

    def place(self):
        return self.path(lambda path: os.path.isdir(os.path.dirname(path) or "."))

    def free(self):
        return self.path(lambda path: os.path.isdir(os.path.dirname(path) or ".") and not os.path.lexists(path))

    def file(self):
        return self.pick(self.files)

    def size(self):
        return self.pick(SIZES)

    def data(self):
        return self.random.randbytes(self.size())

    def mode(self):
        return self.pick((0o777, 0o777, 0o666, 0o755, 0o644, 0o444, 0o200, 0o2777, 0o1777, 0o4777, 0o6775))

    def do_open(self):
        def open_file(path, flags, mode):
            if os.path.exists(path) and not os.path.isfile(path):
                return
            self.files.append(os.open(path, flags, mode))
            if len(self.files) > OPEN_MAX:
                os.close(self.files.pop(0))

        flags = self.pick((os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR))
        for flag, chance in ((os.O_CREAT, 0.7), (os.O_TRUNC, 0.15), (os.O_APPEND, 0.2), (os.O_EXCL, 0.1)):
            flags |= flag * (self.random.random() < chance)
        return open_file, self.place(), flags, self.mode()

    def do_close(self):
        def close(file):
            if len(self.files) > 1:
                self.files.remove(file)
                os.close(file)

        return close, self.file()

    def do_write(self):
        return write, self.file(), self.data()

    def do_pwrite(self):
        return write, self.file(), self.data(), self.size()

    def do_read(self):
        return (lambda *arguments: digest(os.pread(*arguments))), self.file(), self.size(), self.size()

    def do_ftruncate(self):
        return os.ftruncate, self.file(), self.size()

    def do_truncate(self):
        return os.truncate, self.path(), self.size()

    def do_rewrite(self):
        def rewrite(path, data):
            file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NONBLOCK, 0o666)
            try:
                return write(file, data)
            finally:
                os.close(file)

        return rewrite, self.place(), self.data()

    def do_fstat(self):
        return (lambda file: described(os.fstat(file))), self.file()

    def do_stat(self):
        return (lambda path: described(os.lstat(path))), self.path()

    def do_list(self):
        def list_folder(path):
            with os.scandir(path) as found:
                return sorted((each.name, each.is_dir(follow_symlinks=False), each.is_symlink()) for each in found)

        return list_folder, os.path.dirname(self.path()) or "."

    def do_mkdir(self):
        return os.mkdir, self.free(), self.pick((0o777, 0o777, 0o755, 0o1777))

    def do_rmdir(self):
        return os.rmdir, self.path(os.path.isdir)

    def do_unlink(self):
        return os.unlink, self.path()

    def do_rename(self):
        return os.rename, self.path(), self.place()

    def do_exchange(self):
        def rename(old, new, flags):
            checked(LIBC.renameat2(-100, os.fsencode(old), -100, os.fsencode(new), flags))

        return rename, self.path(), self.path(), self.pick((1, 2, 2))  # NOREPLACE or EXCHANGE

    def do_link(self):
        return (lambda old, new: os.link(old, new, follow_symlinks=False)), self.path(), self.free()

    def do_symlink(self):
        return os.symlink, self.path(), self.free()

    def do_readlink(self):
        return os.readlink, self.path(os.path.islink)

    def do_chmod(self):
        return os.chmod, self.path(), self.mode()

    def do_fchmod(self):
        return os.fchmod, self.file(), self.mode()

    def do_chown(self):
        return os.lchown, self.path(), self.pick([-1, *self.users]), self.pick(self.users)

    def do_utime(self):
        def set_time(path, time_ns):
            os.utime(path, ns=(time_ns, time_ns), follow_symlinks=False)
            return os.lstat(path).st_mtime_ns

        return set_time, self.path(), self.random.randrange(-(10**17), 10**18)

    def do_lock(self):
        def lock(file, kind, start):  # such locks conflict within one process
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", kind, os.SEEK_SET, start, 5000, 0))

        return lock, self.file(), self.pick((fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK)), self.size()

    def do_flock(self):
        return fcntl.flock, self.file(), self.pick((fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_UN)) | fcntl.LOCK_NB

    def do_sync(self):
        return self.pick((os.fsync, os.fdatasync)), self.file()

    def do_map(self):
        def write_mapped(file, data, offset, flushes):
            status = os.fstat(file)
            # A disk keeps the setuid bit at such a write, and a helper without privileges cannot.
            if not status.st_size or status.st_mode & (stat.S_ISUID | stat.S_ISGID):
                return None
            with mmap.mmap(file, status.st_size) as mapped:
                before, start = digest(mapped[:]), offset % status.st_size
                mapped[start : start + len(data)] = data[: status.st_size - start]
                if flushes:
                    mapped.flush()
                return before

        return write_mapped, self.file(), self.data(), self.size(), self.pick((True, False))

    def do_allocate(self):
        def allocate(file, mode, offset, size):
            checked(LIBC.fallocate(file, mode, ctypes.c_int64(offset), ctypes.c_int64(size)))

        return allocate, self.file(), self.pick((0, 1, 3)), self.size(), self.size()  # 3 punches a hole

    def do_special(self):
        def bind(path):
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(path)

        return self.pick((os.mkfifo, bind)), self.free()

    def do_xattr(self):
        def replace(path, name, value):
            before = {each: len(os.getxattr(path, each)) for each in os.listxattr(path) if each.startswith("user.")}
            os.setxattr(path, name, value) if value else os.removexattr(path, name)
            return before

        return replace, self.path(), self.pick(("user.a", "user.b")), self.data()[:30]

    def do_become(self):
        def become(user, group):
            os.seteuid(os.getuid())
            os.setegid(group)
            os.seteuid(user)

        return become, self.pick(self.users), self.pick(self.users)

    def do_umask(self):
        return os.umask, self.pick((0, 0, 0o022, 0o007))


def write(file, data, offset=None):
    """A mount may show what a full disk has refused for a moment longer, unless we drop that."""
    written = 0
    try:
        written = os.write(file, data) if offset is None else os.pwrite(file, data, offset)
        return written
    finally:
        if written < len(data) and os.path.isfile(file):
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)


def described(status):
    size = None if stat.S_ISDIR(status.st_mode) else status.st_size
    return oct(status.st_mode), status.st_uid, status.st_gid, status.st_nlink, size


def main(folder, seed, count, without, users):
    os.chdir(folder)
    os.umask(0)
    if os.getuid() not in users:
        os.setgroups([])
        os.setgid(users[0])
        os.setuid(users[0])
    player = Player(seed, users)
    weights = {name: weight for name, weight in WEIGHTS.items() if name not in without}
    names = player.random.choices(list(weights), list(weights.values()), k=count)
    json.dump([player.step(name) for name in names], sys.stdout)


if __name__ == "__main__":
    main(*json.loads(sys.argv[1]))
