"""The conditions of a restricted Kubernetes pod, imitated without a container engine."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from .polling import wait

USER: Final = 54321
FS_GROUP: Final = 54322
# The one capability lets the user read a checkout or a Python in root's home directory.
_START: Final = f"""
echo "$0" > /proc/sys/kernel/hostname
mount --bind hosts /etc/hosts
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/secrets && cp -r secrets /run/secrets/heroctl
chgrp -R {FS_GROUP} /run/secrets && chmod -R a=,ug=rX /run/secrets
mkdir /run/app && mount --bind "$0" /run/app
for path in / /run /tmp /var/tmp; do
  mount -o remount,bind,ro "$(stat -c %m $path)"
done
cd /run/app
exec setpriv --reuid {USER} --regid {USER} --groups {FS_GROUP} --no-new-privs --pdeathsig keep \\
  --inh-caps +dac_read_search --ambient-caps +dac_read_search "$@"
"""


def apply_fs_group(volume: Path, group: int = -1) -> None:
    """Change the groups and modes as the kubelet does each time it mounts a volume."""
    for path in (volume, *volume.rglob("*")):
        if not path.is_symlink():
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


class Pod:
    """A volume, and containers that can write nowhere else. It needs root.

    Their user id has no name and no HOME. The volume is their working directory, and
    /run/app. The files in `secrets` are mounted in /run/secrets/heroctl, as a Secret is.
    """

    def __init__(self, directory: Path, name: str = "app-0") -> None:
        self._directory = directory
        self._name = name
        self.volume = directory / name
        self.secrets = directory / "secrets"
        self.volume.mkdir()
        self.secrets.mkdir(exist_ok=True)
        app = name.rpartition("-")[0]
        domains = ("", f".{app}", f".{app}-peers")
        names = " ".join(f"{app}-{number}{domain}" for number in range(5) for domain in domains)
        (directory / "hosts").write_text(f"127.0.0.1 localhost {names}\n")

    @contextmanager
    def run(self, *arguments: object, **environment: str) -> Iterator[subprocess.Popen[bytes]]:
        """Apply the fsGroup and run Python. After the block, kill every process of the pod."""
        apply_fs_group(self.volume, FS_GROUP)
        unshare = ["unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]
        command = [*unshare, "sh", "-ec", _START, self._name, sys.executable, *map(str, arguments)]
        environment |= {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
        with subprocess.Popen(
            command, cwd=self._directory, env=environment, stdin=subprocess.DEVNULL
        ) as process:
            try:
                yield process
            finally:
                wait(lambda: _kill_process_one(process))


def _kill_process_one(unshare: subprocess.Popen[bytes]) -> bool:
    """Kill a container, and return whether `unshare` has exited, which it does last."""
    if unshare.poll() is not None:
        return True
    for file in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{unshare.pid}\n" in file.read_text():
                os.kill(int(file.parent.name), signal.SIGKILL)
    return False
