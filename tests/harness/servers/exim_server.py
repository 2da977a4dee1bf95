"""Debian's mail server, on its own port and with its own spool. Needs root.

It has Debian's main settings and access rules, so it offers STARTTLS with a self-signed certificate
that it generates. Its only router appends every mail to one file, and it asks no name server.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from email.message import Message
from mailbox import mbox
from pathlib import Path
from tempfile import TemporaryDirectory

from heroctl_core.base.local_ports import find_free_ports
from tests.harness.paths import ROOT
from tests.harness.polling import wait

EXIM = ROOT / ".run" / "exim"  # scripts/test --system unpacks it.
_USER_ID = 64_025
# Exim requires its user, so it gets its own user database in a mount namespace.
_START = 'mount --bind passwd /etc/passwd && mount --bind group /etc/group && exec "$@"'
_SETTINGS = """\
CONFDIR = {directory}
SPOOLDIR = {directory}/spool
MAIN_LOCAL_DOMAINS = localhost
MAIN_RELAY_TO_DOMAINS = empty
MAIN_RELAY_NETS = 127.0.0.1
MAIN_LOCAL_INTERFACES = 127.0.0.1.{port}
MAIN_HARDCODE_PRIMARY_HOSTNAME = localhost
ETC_MAILNAME = localhost
DC_minimaldns = 1
log_file_path = {directory}/spool/%slog
pid_file_path = {directory}/spool/pid
deliver_drop_privilege = true
"""
_DELIVERY = """\
begin routers
everything:
  driver = accept
  transport = one_file
begin transports
one_file:
  driver = appendfile
  file = {directory}/spool/mailbox
"""


@dataclass(frozen=True, slots=True)
class EximServer:
    """A running mail server."""

    port: int
    spool: Path

    def read_mails(self) -> list[Message]:
        """Return the mails whose delivery has completed."""
        count = (self.spool / "mainlog").read_text().count(" Completed\n")
        if not count:
            return []
        with closing(mbox(self.spool / "mailbox", create=False)) as mails:
            return [*mails][:count]


@contextmanager
def run_exim() -> Iterator[EximServer]:
    """Run Exim in a directory that its user can reach, unlike those of pytest."""
    (port,) = find_free_ports(1)
    with TemporaryDirectory() as name:
        directory = Path(name)
        _write_files(directory, port)
        exim = [EXIM / "usr/sbin/exim4", "-C", directory / "exim.conf", "-bdf"]
        libraries = ":".join(map(str, EXIM.glob("**/lib/*-linux-gnu*")))
        process = subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", _START, "sh", *map(str, exim)],
            cwd=directory,
            env={**os.environ, "LD_LIBRARY_PATH": libraries},
        )
        try:
            wait(lambda: process.poll() is not None or _is_listening(port))
            assert process.poll() is None, "Exim did not start"
            yield EximServer(port, directory / "spool")
        finally:
            process.terminate()
            process.wait()


def _write_files(directory: Path, port: int) -> None:
    directory.chmod(0o755)
    (directory / "spool").mkdir()
    os.chown(directory / "spool", _USER_ID, _USER_ID)
    additions = {
        "passwd": f"Debian-exim:x:{_USER_ID}:{_USER_ID}::/nonexistent:/usr/sbin/nologin\n",
        "group": f"Debian-exim:x:{_USER_ID}:\n",
    }
    for name, line in additions.items():
        (directory / name).write_text(line + Path("/etc", name).read_text())
    template = (EXIM / "etc/exim4/exim4.conf.template").read_text()
    stock = template[: template.index("\nbegin routers") + 1]
    settings = _SETTINGS.format(directory=directory, port=port)
    (directory / "exim.conf").write_text(settings + stock + _DELIVERY.format(directory=directory))
    (directory / "exim.conf").chmod(0o644)


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
