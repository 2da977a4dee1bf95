"""System calls that differ between operating systems.

No other module may use a Linux-only call. Each function here uses Linux's call where it exists, and
otherwise a POSIX equivalent that macOS has. Windows runs only clients, so only the functions that
a client needs support it. Functions raise OSError as the system calls do.
"""

from __future__ import annotations

import errno
import math
import os
import re
import select
import selectors
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from ..errors import UsageError

if sys.platform != "win32":
    import fcntl
    import resource

IS_LINUX: Final = sys.platform == "linux"
IS_WINDOWS: Final = sys.platform == "win32"

# Flags for os.open. Windows translates line endings without the first, and has none of the others.
O_BINARY: Final[int] = getattr(os, "O_BINARY", 0)
O_NONBLOCK: Final[int] = getattr(os, "O_NONBLOCK", 0)
PIPE_BUF: Final[int] = getattr(select, "PIPE_BUF", 512)

# Values of the Linux ABI. A Python that was built with old headers does not have their names.
_O_PATH: Final = 0o10000000
_CLOCK_BOOTTIME: Final = 7
_TCP_USER_TIMEOUT: Final = 18

# The events of a Poller. The values are those of epoll.
READABLE: Final = 0x01
WRITABLE: Final = 0x04
FAILED: Final = 0x08 | 0x10

_SOCKET_PATH_BYTES_MAX: Final = 107 if IS_LINUX else 103
_MACOS_OPEN_MAX: Final = 10_240  # macOS reports an unlimited hard limit, but rejects it as soft.
# These are from <sys/un.h> of macOS.
_SOL_LOCAL: Final = 0
_LOCAL_PEERCRED: Final = 1
# These are from <netinet/tcp.h> of macOS.
_MACOS_TCP_KEEPALIVE: Final = 0x10
_MACOS_TCP_RXT_CONNDROPTIME: Final = 0x80

_KEEPALIVE_IDLE_S: Final = 2
_XUCRED: Final = struct.Struct("2Ih16I")  # version, user id, number of groups, groups
_ACL_ATTRIBUTE: Final = "system.posix_acl_access"
_SEEK_LOCK: Final = threading.Lock()


def require_posix(feature: str) -> None:
    """Raise UsageError on Windows, where `feature` is not available."""
    if IS_WINDOWS:
        raise UsageError(
            f"{feature} needs Linux or macOS",
            hint="run it in WSL or a container; clients and remote commands work on Windows",
        )


# -- Files


def sync_file(fd: int) -> None:
    """Make the data and metadata of a file or directory durable."""
    # On macOS, fsync leaves the data in the drive's cache.
    if sys.platform == "darwin" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Some file systems, such as SMB, offer nothing stronger than fsync.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(fd)


def sync_data(fd: int) -> None:
    """Make the data of a file durable, but not necessarily its timestamps."""
    if sys.platform == "linux":
        os.fdatasync(fd)
    else:
        sync_file(fd)


def sync_directory(path: Path | str) -> None:
    """Make the entries of a directory durable. Windows has no call for this."""
    if not IS_WINDOWS:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_file(fd)
        finally:
            os.close(fd)


def preallocate(fd: int, size_bytes: int) -> None:
    """Extend an empty file with zeros. Only Linux also reserves the disk space."""
    if sys.platform == "linux":
        os.posix_fallocate(fd, 0, size_bytes)
    else:
        os.ftruncate(fd, size_bytes)


def evict_from_page_cache(fd: int) -> None:
    """Make the next reads of a synced file come from the disk. Only Linux can do this."""
    if sys.platform == "linux":
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def copy_acl(source: Path, fd: int) -> None:
    """Give an open file the POSIX ACL of `source`, or none if it has none. This needs Linux."""
    if sys.platform == "linux":
        if acl := _read_acl(source):
            os.setxattr(fd, _ACL_ATTRIBUTE, acl)
        elif _read_acl(fd):  # A new file inherits the default ACL of its directory.
            os.removexattr(fd, _ACL_ATTRIBUTE)


def _read_acl(file: Path | int) -> bytes:
    if sys.platform == "linux":
        try:
            return os.getxattr(file, _ACL_ATTRIBUTE)
        except OSError as error:
            if error.errno not in (errno.ENODATA, errno.ENOTSUP):
                raise
    return b""


def read_at(fd: int, length: int, offset: int) -> bytes:
    """Read up to `length` bytes at `offset`, without moving the file's position."""
    if not IS_WINDOWS:
        return os.pread(fd, length, offset)
    with _SEEK_LOCK:
        position = os.lseek(fd, 0, os.SEEK_CUR)
        try:
            os.lseek(fd, offset, os.SEEK_SET)
            return os.read(fd, length)
        finally:
            os.lseek(fd, position, os.SEEK_SET)


def try_lock(fd: int, *, shared: bool = False) -> bool:
    """Try to lock a file until this descriptor and its copies in forked children are closed."""
    try:
        fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(fd: int) -> None:
    """Release the lock of `try_lock`, also for the descriptor's copies in forked children."""
    fcntl.flock(fd, fcntl.LOCK_UN)


@contextmanager
def open_entry(name: str, directory_fd: int | None) -> Iterator[tuple[int, int | str] | None]:
    """Open a directory entry without following a link, in order to change its owner or mode.

    Yield a descriptor for os.fstat and a target for os.chown. Outside Linux, yield None for a
    symbolic link or a socket, which cannot be opened there.
    """
    flags = os.O_RDONLY | os.O_NONBLOCK
    if sys.platform == "linux":
        flags = _O_PATH
    try:
        fd = os.open(name, flags | os.O_NOFOLLOW, dir_fd=directory_fd)
    except OSError as error:
        if IS_LINUX or error.errno not in (errno.ELOOP, errno.ENXIO, errno.EOPNOTSUPP):
            raise
        yield None
        return
    try:
        yield fd, f"/proc/self/fd/{fd}" if IS_LINUX else fd
    finally:
        os.close(fd)


def sync_entry(target: int | str) -> None:
    """Make the owner and mode of a file or directory durable. `target` comes from `open_entry`."""
    # On Linux, that function's descriptor cannot be synced.
    fd = os.dup(target) if isinstance(target, int) else os.open(target, os.O_RDONLY)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


@contextmanager
def open_memory_file(data: bytes) -> Iterator[str]:
    """Yield a path from which this process can read `data`, for libraries that only take paths.

    On Linux the data stays in memory. Elsewhere it is in a private temporary file during the block.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        with open(os.memfd_create("heroctl"), "wb") as memory:
            memory.write(data)
            memory.flush()
            yield f"/proc/self/fd/{memory.fileno()}"
    else:
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(prefix="heroctl-") as directory:
            path = Path(directory, "data")
            path.write_bytes(data)
            yield str(path)


# -- The machine and its processes


def seconds_since_boot() -> float:
    """Return the seconds since boot, including time that the machine spent suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(_CLOCK_BOOTTIME)
    # On macOS, CLOCK_MONOTONIC counts suspended time, but time.monotonic does not.
    return time.monotonic() if IS_WINDOWS else time.clock_gettime(time.CLOCK_MONOTONIC)


def read_proc(name: str) -> str | None:
    """Return the text of a file in Linux's /proc, such as `self/stat`, or None without one."""
    if IS_LINUX:
        with suppress(OSError):
            return Path("/proc", name).read_text(encoding="utf-8", errors="replace")
    return None


def read_boot_id() -> str:
    """Return a text that changes with every boot."""
    if IS_LINUX:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return _run_system_tool("sysctl", "-n", "kern.bootsessionuuid").strip()


def read_mount_table() -> str:
    """Return the mounted file systems in the format of fstab(5)."""
    if IS_LINUX:
        return Path("/proc/self/mounts").read_text(encoding="utf-8", errors="surrogateescape")
    mounts = re.findall(r" on (/.*?) (?:type |\()([\w.]+)[ ,)]", _run_system_tool("mount"))
    return "\n".join(" ".join(("-", path.replace(" ", "\\040"), kind)) for path, kind in mounts)


def _run_system_tool(*command: str) -> str:
    import subprocess

    path = os.pathsep.join([*os.get_exec_path(), "/sbin", "/usr/sbin"])
    result = subprocess.run(command, env={"PATH": path}, capture_output=True, check=False)
    if result.returncode:
        raise OSError(f"{command[0]} failed: {os.fsdecode(result.stderr).strip()}")
    return os.fsdecode(result.stdout)


def is_process_running(pid: int) -> bool:
    """Check whether a process with this id exists. On Windows, the result is always False."""
    if IS_WINDOWS or pid <= 0:
        return False
    try:
        os.kill(pid, 0)
    except PermissionError:
        pass  # It belongs to another user.
    except (ProcessLookupError, OverflowError):
        return False
    return True


def signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group, and return False if all of its processes have exited."""
    try:
        os.killpg(group, number)
    except ProcessLookupError:
        return False
    except PermissionError:
        if IS_LINUX:
            raise
        return False  # macOS reports this if only zombies are left.
    return True


def is_signal_caught(number: int) -> bool:
    """Check for a handler, including one of C code that `signal` does not know. Linux only."""
    match = re.search(r"^SigCgt:\s*(\w+)", read_proc("self/status") or "", re.MULTILINE)
    return match is not None and bool(int(match[1], 16) >> (number - 1) & 1)


def set_exit_status(status: int) -> None:
    """Replace the status of a process that is exiting, once Python has finished its shutdown.

    Python ignores whatever an `atexit` function raises. `os._exit` would skip the remaining ones,
    and lose what open files have buffered. This therefore makes `_exit` an exit function of C.
    """
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        libc = ctypes.CDLL(None)
        libc["__cxa_atexit"](libc["_exit"], ctypes.c_void_p(status), None)


def owns_terminal() -> bool:
    """Check whether this process runs in the foreground of a terminal, so that it may prompt."""
    if IS_WINDOWS:
        return os.isatty(0)
    with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


def wait_for_piped_input(timeout_s: float) -> bool:
    """Check whether this process has no terminal, and its stdin becomes readable in time."""
    if IS_WINDOWS:
        return False
    with suppress(OSError), Path("/dev/tty").open("rb", buffering=0):
        return False
    return bool(select.select([0], [], [], timeout_s)[0])


def after_fork_in_child(callback: Callable[[], object]) -> None:
    """Call `callback` in every forked child. Windows has no fork."""
    if not IS_WINDOWS:
        os.register_at_fork(after_in_child=callback)


def around_fork(before: Callable[[], object], after: Callable[[], object]) -> None:
    """Call `before` on a thread that forks, and then `after` in both processes."""
    if not IS_WINDOWS:
        os.register_at_fork(before=before, after_in_parent=after, after_in_child=after)


def count_open_files() -> int:
    return sum(1 for _ in Path("/proc/self/fd" if IS_LINUX else "/dev/fd").iterdir())


def get_open_file_limit() -> int:
    """Return the number of file descriptors that this process may open."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_open_file_limit() -> int:
    """Raise the limit of open files as far as this process may, and return the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = hard if IS_LINUX else max(soft, min(hard, _MACOS_OPEN_MAX))
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    return limit


# -- Sockets


@contextmanager
def shorten_socket_path(path: Path) -> Iterator[str]:
    """Yield a path to the same Unix socket that is short enough for a socket address."""
    if len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX:
        yield os.fspath(path)
    elif sys.platform == "linux":
        directory_fd = os.open(path.parent, _O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{directory_fd}/{path.name}"
        finally:
            os.close(directory_fd)
    else:
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(prefix="heroctl-") as directory:
            link = Path(directory, "link")
            link.symlink_to(path.parent.absolute())
            yield str(link / path.name)


def bind_private_socket(listener: socket.socket, path: Path) -> None:
    """Bind a Unix socket to `path`, with a mode that admits only its owner."""
    if IS_LINUX:
        os.fchmod(listener.fileno(), 0o600)  # bind() creates the file with this mode.
    with shorten_socket_path(path) as name:
        listener.bind(name)
    if not IS_LINUX:
        path.chmod(0o600)  # No client can connect earlier, because the socket is not listening yet.


def get_peer_uid(connection: socket.socket) -> int:
    """Return the user id of a Unix socket's peer, as the kernel recorded it at connect(2)."""
    if sys.platform == "linux":
        layout = struct.Struct("3i")
        level = socket.SOL_SOCKET
        option = socket.SO_PEERCRED
    else:
        layout = _XUCRED
        level = _SOL_LOCAL
        option = _LOCAL_PEERCRED
    return int(layout.unpack(connection.getsockopt(level, option, layout.size))[1])


def reduce_tcp_latency(sock: socket.socket, unsent_bytes_max: int) -> None:
    """Send small writes immediately, and keep the kernel's queue of unsent data short."""
    # Python builds with older headers (conda-forge) do not define the name.
    option = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if IS_LINUX else 0x201)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, option, unsent_bytes_max)
    except OSError as error:
        # macOS rejects options after the peer has reset the connection. The next read reports it.
        if IS_LINUX or error.errno not in (errno.EINVAL, errno.ECONNRESET):
            raise


def set_unread_timeout(sock: socket.socket, timeout_ms: int) -> None:
    """Make the kernel close a connection whose peer stops reading. Only Linux can do this."""
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_USER_TIMEOUT, timeout_ms)


def set_silence_timeout(sock: socket.socket, timeout_s: float) -> None:
    """Ask the kernel to close a TCP connection, busy or idle, on which nothing is acknowledged.

    Options that the kernel rejects are skipped. macOS rejects all of them after a reset.
    """
    options = {socket.TCP_KEEPINTVL: 1}
    if sys.platform == "linux":
        options[socket.TCP_KEEPIDLE] = _KEEPALIVE_IDLE_S
        options[_TCP_USER_TIMEOUT] = round(timeout_s * 1000)
    elif sys.platform == "darwin":
        options[_MACOS_TCP_KEEPALIVE] = _KEEPALIVE_IDLE_S
        options[socket.TCP_KEEPCNT] = math.ceil(timeout_s) - _KEEPALIVE_IDLE_S
        options[_MACOS_TCP_RXT_CONNDROPTIME] = math.ceil(timeout_s)
    for option, value in options.items():
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def drop_unsent_on_close(sock: socket.socket) -> None:
    """Make closing reset the connection. Otherwise the kernel keeps retransmitting for minutes."""
    linger = struct.pack("HH" if IS_WINDOWS else "ii", 1, 0)
    with suppress(OSError):  # The connection is already closed.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


class TcpInfo(NamedTuple):
    """What the kernel knows about a TCP connection."""

    rtt_s: float  # The smoothed round-trip time.
    ack_age_s: float  # The seconds since the peer's host last acknowledged data.
    is_stalled: bool  # The same data has timed out repeatedly.


def get_tcp_info(sock: socket.socket) -> TcpInfo | None:
    """Return the state of a TCP connection, or None if the system does not report it."""
    if sys.platform == "linux":
        with suppress(OSError, struct.error):
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 72)
            # tcpi_retransmits, tcpi_last_ack_recv and tcpi_rtt
            timeouts, ack_age_ms, rtt_us = struct.unpack("=2xB53xI8xI", info)
            return TcpInfo(rtt_us / 1e6, ack_age_ms / 1000, timeouts > 1)
    return None


def try_claim_port_range(first_port: int) -> bool:
    """Try to claim a range of TCP ports until this process exits, without listening on any."""
    family = socket.AF_UNIX if IS_LINUX else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM if IS_LINUX else socket.SOCK_DGRAM) as claim:
        try:
            claim.bind(f"\0heroctl ports {first_port}" if IS_LINUX else ("127.0.0.1", first_port))
        except OSError:
            return False
        claim.detach()
    return True


# -- Waiting for descriptors


def wait_until_writable(fd: int, timeout_s: float | None) -> bool:
    """Wait until a write to `fd` would not block, and return False after `timeout_s`."""
    if not IS_LINUX:  # On macOS, poll does not support terminals.
        return bool(select.select([], [fd], [], timeout_s)[1])
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    return bool(poll.poll(None if timeout_s is None else timeout_s * 1000))


def has_lost_reader(fd: int) -> bool:
    """Check whether the reader of `fd` has gone. Outside Linux, only a write reveals that."""
    if not IS_LINUX:
        return False
    poll = select.poll()
    poll.register(fd, 0)
    return bool(poll.poll(0))


class Poller(Protocol):
    """A set of descriptors to wait for, with the interface of level-triggered epoll."""

    def register(self, fd: int, events: int, /) -> None: ...
    def modify(self, fd: int, events: int, /) -> None: ...
    def unregister(self, fd: int, /) -> None: ...
    def poll(self, timeout_s: float, /) -> list[tuple[int, int]]: ...
    def close(self) -> None: ...


class _SelectorPoller:
    """A Poller on top of `selectors`. A failed descriptor is reported as ready."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()

    def register(self, fd: int, events: int) -> None:
        reading = selectors.EVENT_READ if events & READABLE else 0
        self._selector.register(fd, reading | (selectors.EVENT_WRITE if events & WRITABLE else 0))

    def modify(self, fd: int, events: int) -> None:
        self.unregister(fd)
        self.register(fd, events)

    def unregister(self, fd: int) -> None:
        self._selector.unregister(fd)

    def poll(self, timeout_s: float) -> list[tuple[int, int]]:
        ready: dict[int, int] = {}  # kqueue reports each direction separately.
        for key, events in self._selector.select(timeout_s):
            readable = READABLE if events & selectors.EVENT_READ else 0
            writable = WRITABLE if events & selectors.EVENT_WRITE else 0
            ready[key.fd] = ready.get(key.fd, 0) | readable | writable
        return list(ready.items())

    def close(self) -> None:
        self._selector.close()


def create_poller() -> Poller:
    if sys.platform == "linux" and hasattr(select, "epoll"):  # gevent removes epoll.
        return select.epoll()
    return _SelectorPoller()


class WakeupChannel:
    """A channel through which threads wake one waiting thread. The caller does the locking.

    `fileno` is readable from `send` until the next `receive`.
    """

    def __init__(self) -> None:
        self._poller = create_poller()
        self._read_fd: int | None = None
        if sys.platform == "linux" and not isinstance(self._poller, _SelectorPoller):
            assert isinstance(self._poller, select.epoll)
            self._write_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            # Edge-triggered epoll reports each write once, so the eventfd never has to be read.
            self._poller.register(self._write_fd, select.EPOLLIN | select.EPOLLET)
            self.fileno = self._poller.fileno()
        else:
            self._read_fd, self._write_fd = os.pipe()
            os.set_blocking(self._read_fd, False)
            self._poller.register(self._read_fd, READABLE)
            self.fileno = self._read_fd

    def send(self) -> None:
        if sys.platform == "linux" and self._read_fd is None:
            os.eventfd_write(self._write_fd, 1)
        else:
            os.write(self._write_fd, b"\1")

    def receive(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s`, and return whether `send` was called since the last call."""
        if self._read_fd is None:
            return bool(self._poller.poll(timeout_s))
        if timeout_s > 0:
            self._poller.poll(timeout_s)
        try:
            return bool(os.read(self._read_fd, PIPE_BUF))
        except BlockingIOError:
            return False

    def close(self) -> None:
        self._poller.close()
        os.close(self._write_fd)
        if self._read_fd is not None:
            os.close(self._read_fd)


def raise_oom_score(pid: int) -> None:
    """Make a process the first that Linux kills when memory runs out. Elsewhere, do nothing."""
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text("1000")
