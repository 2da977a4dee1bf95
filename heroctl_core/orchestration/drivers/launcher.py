"""The parent of a process job, which outlives the agent.

It runs in a bare interpreter with the agent's privileges, so it uses only the standard library and
never takes on the job's environment. It leads the job's process group and, as a subreaper, inherits
every process that the job orphans.
"""

# ruff: noqa: PTH208 – importing pathlib would double the time to start

import ctypes
import os
import signal
import sys
import threading

# This real-time signal of Linux asks the launcher to stop parents before their children. Launchers
# outlive upgrades, so one that understands the signal writes its process id to the file.
ORDERED_STOP_SIGNAL = 41
ORDERED_STOP_FILE = "ordered-stop"
_PR_SET_CHILD_SUBREAPER = 36
_CHUNK_BYTES = 65_536
_FLUSH_TIMEOUT_S = 2.0  # A process outside the job may still have the pipe open.
_libc = ctypes.CDLL(None, use_errno=True)

Credentials = tuple[int, int, list[int]]  # the ids of a user, its group and its other groups


def launch(command: list[str], env: dict[str, str], work: str, ids: Credentials | None) -> None:
    """Run `command` in the directory `work`, and return once all of its processes have exited.

    The files `pid` and `exit` are written to the current directory. Standard output receives the
    reason if the command cannot be started, and is then closed. Standard error receives the
    command's output through a pipe, because `echo text > /dev/stderr` would truncate a file.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    signal.signal(signal.SIGCHLD, lambda *_: None)  # Some systems drop a signal without a handler.
    if sys.platform == "linux":
        _libc.prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    failure_fd = os.dup(1)
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    try:
        if sys.platform == "linux":
            _write_number(ORDERED_STOP_FILE, os.getpid())
        _write_number("pid", os.getpid())
        read_fd, write_fd = os.pipe()
        if ids is not None:  # Only the owner can open /dev/stdout.
            os.fchown(write_fd, *ids[:2])
        if (child := os.fork()) == 0:
            os.dup2(write_fd, 1)
            os.dup2(write_fd, 2)
            _execute(command, env, work, ids)
    except OSError as error:
        os.write(failure_fd, os.fsencode(f"{error.filename or 'system call'}: {error.strerror}"))
        return
    os.close(failure_fd)
    os.close(write_fd)
    try:
        (copier := threading.Thread(target=_copy_output, args=(read_fd,))).start()
        code = _await_processes(child)
        copier.join(_FLUSH_TIMEOUT_S)
        _write_number("exit", code)
    finally:
        os.killpg(0, signal.SIGKILL)  # Without a subreaper, only the group is known.


def list_descendants(*ancestors: int) -> list[tuple[int, int]]:
    """Return the process id and process group of each descendant of the processes."""
    children = _map_children()
    descendants = [child for ancestor in ancestors for child in children.pop(ancestor, ())]
    for pid, _ in descendants:
        descendants.extend(children.pop(pid, ()))
    return descendants


def signal_descendants(ancestor: int, number: int, spared_group: int | None = None) -> bool:
    """Signal the descendants of a process, except one process group. Return whether it has any."""
    descendants = list_descendants(ancestor)
    for pid, group in descendants:
        if group != spared_group:
            _libc.kill(pid, number)  # Unlike os.kill, this tolerates a process that has exited.
    return bool(descendants)


def _map_children() -> dict[int, list[tuple[int, int]]]:
    """Return the id and group of every process, by the id of its parent."""
    children: dict[int, list[tuple[int, int]]] = {}
    for name in filter(str.isdigit, os.listdir("/proc") if sys.platform == "linux" else ()):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                parent, group = map(int, file.read().rpartition(b")")[2].split()[1:3])
        except (OSError, ValueError):
            continue  # It has exited.
        children.setdefault(parent, []).append((int(name), group))
    return children


def _execute(command: list[str], env: dict[str, str], work: str, ids: Credentials | None) -> None:
    """Drop the privileges, and only then apply what the job's author has chosen."""
    if ids is not None:
        os.setgroups(ids[2])
        os.setgid(ids[1])
        os.setuid(ids[0])
    os.chdir(work)
    os.environ.clear()
    os.environ.update({"PWD": work, **env})
    for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT):  # Python has changed these.
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    arguments = (ctypes.c_char_p * (len(command) + 1))(*map(os.fsencode, command))
    _libc.execvp(arguments[0], arguments)  # Unlike os.execvp, this runs a script without a #! line.
    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), command[0])


def _copy_output(read_fd: int) -> None:
    """Copy a pipe to standard error until it ends, and drop what a full disk refuses."""
    while chunk := os.read(read_fd, _CHUNK_BYTES):
        _libc.write(2, chunk, len(chunk))


def _await_processes(child: int) -> int:
    """Reap all descendants, and return the exit code of `child` as a shell would.

    If the command exits by itself, as one that starts a daemon does, the rest are killed.
    """
    awaited = {signal.SIGTERM, signal.SIGCHLD, ORDERED_STOP_SIGNAL} & signal.valid_signals()
    code = None
    stop_signal = None
    terminated: set[int] = set()
    notice = b"heroctl: the command exited, so its background processes were killed\n"
    while True:
        if (number := signal.sigwait(awaited)) != signal.SIGCHLD:
            stop_signal = number
        if number == signal.SIGTERM:
            # The agent has signaled this group, and many programs abort on a second SIGTERM.
            signal_descendants(os.getpid(), signal.SIGTERM, spared_group=os.getpid())
        try:
            while (result := os.waitpid(-1, os.WNOHANG))[0]:
                if result[0] == child:
                    code = os.waitstatus_to_exitcode(result[1])
        except ChildProcessError:
            return 128 - code if code and code < 0 else code or 0
        if stop_signal == ORDERED_STOP_SIGNAL:
            # A process becomes a child of the launcher when its own parent exits.
            children = {pid for pid, _ in _map_children().get(os.getpid(), ())}
            due = {child} if code is None else children
            for pid in due - terminated:
                _libc.kill(pid, signal.SIGTERM)
            terminated |= due
        elif code is not None and stop_signal is None:
            signal_descendants(os.getpid(), signal.SIGKILL)
            _libc.write(2, notice, len(notice))  # Unlike os.write, this tolerates a full disk.
            notice = b""


def _write_number(name: str, number: int) -> None:
    with open(name, "w", encoding="ascii") as file:
        file.write(f"{number}\n")
