"""Make a Python process on Linux look like one on macOS or Windows.

The imitation removes the names that CPython lacks there, and adds the behavior that HeroCtl relies
on as those systems document it. It cannot show how their kernels really behave.
"""

from __future__ import annotations

import errno
import os
import select
import selectors
import signal
import socket
import struct
import sys
import sysconfig
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any, Final

_LINUX_ONLY: Final = {
    os: "fdatasync posix_fallocate posix_fadvise eventfd eventfd_write memfd_create pidfd_open "
    "pipe2 sched_getaffinity O_PATH",
    select: "epoll EPOLLIN EPOLLOUT EPOLLERR EPOLLHUP EPOLLET",
    socket: "SOCK_CLOEXEC SO_PEERCRED TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
_POSIX_ONLY: Final = {
    os: "fork register_at_fork getuid geteuid getgid getegid getpgid killpg setsid nice chown "
    "fchown fchmod fwalk pread pwrite statvfs sysconf uname getloadavg set_blocking O_CLOEXEC "
    "O_DIRECTORY O_NOFOLLOW O_NONBLOCK ST_RDONLY WNOHANG",
    select: "poll POLLIN POLLOUT PIPE_BUF",
    signal: "SIGHUP SIGKILL SIGALRM SIGCHLD SIGPIPE SIGQUIT SIGUSR1 SIGUSR2 SIGSTOP SIGCONT "
    "SIGWINCH SIGXFSZ alarm setitimer pause pthread_sigmask",
    socket: "AF_UNIX TCP_NOTSENT_LOWAT",
    time: "clock_gettime CLOCK_MONOTONIC tzset",
}
_F_FULLFSYNC: Final = 51
_LOCAL_PEERCRED: Final = (0, 1)
_LINUX_TCP_NOTSENT_LOWAT: Final = 25


def build_environment(system: str, directory: Path) -> dict[str, str]:
    """Return the variables that make every Python process imitate `macos` or `windows`."""
    directory.mkdir(exist_ok=True)
    (directory / "sitecustomize.py").write_text(
        f"from tests.harness.other_systems import imitate_{system}\nimitate_{system}()\n"
    )
    return {"PYTHONPATH": f"{directory}:{Path(__file__).parents[2]}", "USERNAME": "ann"}


def imitate_macos() -> None:
    """Imitate macOS. Each F_FULLFSYNC appends a byte to the file $FULL_SYNCS, if that is set."""
    import fcntl

    control = fcntl.fcntl
    get_option = socket.socket.getsockopt
    set_mode = os.fchmod
    peer_credentials = socket.SO_PEERCRED

    def control_file(fd: int, command: int, *arguments: Any) -> Any:
        if command != _F_FULLFSYNC:
            return control(fd, command, *arguments)
        with open(os.environ.get("FULL_SYNCS", os.devnull), "ab") as record:
            record.write(b".")
        return os.fsync(fd)

    def get_socket_option(sock: socket.socket, *arguments: Any) -> Any:
        if arguments[:2] != _LOCAL_PEERCRED:
            return get_option(sock, *arguments)
        _, uid, gid = struct.unpack("3i", get_option(sock, socket.SOL_SOCKET, peer_credentials, 12))
        return struct.pack("IIh16I", 0, uid, 1, gid, *[0] * 15)

    def set_file_mode(fd: int, mode: int) -> None:
        if os.readlink(f"/proc/self/fd/{fd}").startswith("socket:"):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        set_mode(fd, mode)

    _imitate("darwin", _LINUX_ONLY)
    vars(fcntl).update(F_FULLFSYNC=_F_FULLFSYNC, fcntl=control_file)
    vars(os).update(fchmod=set_file_mode)
    # conda-forge's Python lacks this name, and the kernel would refuse the number that macOS uses.
    vars(socket).update(TCP_NOTSENT_LOWAT=_LINUX_TCP_NOTSENT_LOWAT)
    vars(selectors).update(DefaultSelector=selectors.PollSelector)
    socket.socket.getsockopt = get_socket_option  # type: ignore[assignment, method-assign]


def imitate_windows() -> None:
    """Imitate Windows, which also refuses to rename or delete a file that is open."""

    def refuse_open_file(call: Callable[..., None]) -> Callable[..., None]:
        def run(path: str, *arguments: Any, **options: Any) -> None:
            open_files = {os.path.realpath(link) for link in Path("/dev/fd").iterdir()}
            if os.path.realpath(path) in open_files:
                raise PermissionError(errno.EACCES, "the file is being used", path)
            call(path, *arguments, **options)

        return run

    # These choose their Windows code when they are imported, which could not run here.
    for name in ("click", "click._termui_impl", "getpass", "http.server", "webbrowser"):
        import_module(name)
    import_module("asyncio").new_event_loop().close()  # Python 3.14 chooses on first use instead.
    _imitate("win32", _LINUX_ONLY, _POSIX_ONLY)
    for name in ("rename", "replace", "unlink"):
        setattr(os, name, refuse_open_file(getattr(os, name)))
    vars(selectors).update(DefaultSelector=selectors.SelectSelector)
    # An event loop needs a socket pair, which Windows builds from TCP.
    vars(socket).update(socketpair=_connect_socket_pair)
    for name in ("fcntl", "grp", "posix", "pwd", "resource", "syslog", "termios"):
        sys.modules[name] = None  # type: ignore[assignment]


def _connect_socket_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return socket.create_connection(server.getsockname()), server.accept()[0]


def _imitate(platform: str, *missing: dict[Any, str]) -> None:
    # The standard library must keep its Linux code, so it is loaded first.
    for name in ("asyncio", "multiprocessing.managers", "tempfile", "urllib.request", "uuid"):
        import_module(name)
    sysconfig.get_config_vars()
    for names_by_module in missing:
        for module, names in names_by_module.items():
            for name in names.split():
                vars(module).pop(name, None)
    sys.addaudithook(_hide_linux_paths)
    sys.platform = platform


def _hide_linux_paths(event: str, arguments: tuple[Any, ...]) -> None:
    """Hide /proc and abstract sockets."""
    if event in ("open", "os.listdir", "os.scandir", "os.chown"):
        path = str(arguments[0])
    elif event in ("socket.bind", "socket.connect"):
        path = str(arguments[1])
    else:
        return
    if path.startswith(("/proc", "\0")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
