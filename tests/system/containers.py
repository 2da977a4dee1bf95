"""The image of a node: built by Debian's buildah and run by its podman, without any registry.

The bases that the Containerfile names are made here from this machine's own Debian packages. It
works where there is no systemd and no right to raise limits, as in many a build machine.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from install_page import read_commands

ROOT = Path(__file__).resolve().parents[2]
PYTHON = Path(os.path.realpath("/usr/bin/python3")).name
# What gcr.io/distroless/python3 has, by the names of Debian 12 or 13.
PACKAGES = (
    *("base-files", "netbase", "tzdata", "media-types", "ca-certificates", "libc-bin", "libc6"),
    *("libbz2-1.0", "libcom-err2", "libcrypt1", "libdb5.3", "libdb5.3t64", "libexpat1", "libffi8"),
    *(
        "libgcc-s1",
        "libgssapi-krb5-2",
        "libk5crypto3",
        "libkeyutils1",
        "libkrb5-3",
        "libkrb5support0",
    ),
    *("liblzma5", "libncursesw6", "libnsl2", "libreadline8", "libreadline8t64", "libsqlite3-0"),
    *("libssl3", "libssl3t64", "libstdc++6", "libtinfo6", "libtirpc3", "libtirpc3t64", "libuuid1"),
    *("libzstd1", "zlib1g", f"lib{PYTHON}-minimal", f"lib{PYTHON}-stdlib", f"{PYTHON}-minimal"),
)
NOT_IN_IMAGES = ("/usr/share/doc/", "/usr/share/man/", "/usr/share/locale/", "/usr/share/lintian/")
MERGED = ("bin", "lib", "lib64", "sbin")  # links to the folders of these names in /usr

# crun without limits of its own: raising them is not allowed everywhere.
RUNTIME = f"""#!{sys.executable}
import json, os, sys

words = sys.argv[1:]
for option, name in (("--bundle", "config.json"), ("--process", "")):
    if option in words:
        path = os.path.join(words[words.index(option) + 1], name).rstrip("/")
        with open(path) as file:
            spec = json.load(file)
        spec.get("process", spec).pop("rlimits", None)
        with open(path, "w") as file:
            json.dump(spec, file)
os.execv("/usr/bin/crun", ["crun", *words])
"""
SETTINGS = """[engine]
runtime = "{runtime}"
cgroup_manager = "cgroupfs"
events_logger = "file"
"""
STORAGE = """[storage]
driver = "overlay"
graphroot = "{folder}/graph"
runroot = "{folder}/run"
"""
NAMESPACE = """
mount --make-rprivate /
umount --lazy /sys/fs/cgroup || true
mount -t cgroup2 none /sys/fs/cgroup
echo ready
exec sleep infinity
"""


class Containers:
    """Commands of podman and buildah, with images and containers in a folder of their own."""

    def __init__(self, folder: Path, pid: int) -> None:
        self.folder = folder
        self._pid = pid  # of a process whose mounts they share

    def run(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """What the command did."""
        command = ["nsenter", f"--target={self._pid}", "--mount", *map(str, words)]
        env = {**os.environ, "CONTAINERS_CONF": str(self.folder / "containers.conf"),
               "CONTAINERS_STORAGE_CONF": str(self.folder / "storage.conf")}  # fmt: skip
        return subprocess.run(
            command, capture_output=True, text=True, check=False, env=env, input=stdin
        )

    def must(self, *words: object) -> str:
        """The same for a command that has to work: what it printed."""
        done = self.run(*words)
        assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout

    def build(self, context: Path, *words: object) -> str:
        """The id of an image."""
        build = ("buildah", "build", "--isolation", "chroot", "--format", "docker", "--quiet")
        return self.must(*build, *words, context).split()[-1]


@contextmanager
def containers(folder: Path) -> Iterator[Containers]:
    """An engine from its start to its end. Needs root."""
    folder.mkdir()
    runtime = folder / "crun"
    runtime.write_text(RUNTIME)
    runtime.chmod(0o755)
    (folder / "containers.conf").write_text(SETTINGS.format(runtime=runtime))
    (folder / "storage.conf").write_text(STORAGE.format(folder=folder))
    command = ["unshare", "--mount", "sh", "-ec", NAMESPACE]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout is not None and holder.stdout.readline() == "ready\n"
        engine = Containers(folder, holder.pid)
        try:
            yield engine
        finally:
            engine.run("podman", "rm", "--all", "--force", "--time", "0")
            holder.kill()
            os.chown("/dev/null", 0, 0)  # crun gives standard streams to the user of a container


def build_image(engine: Containers, checkout: Path) -> None:
    """Build the image `heroctl` from the unchanged Containerfile with the manual's command."""
    runtime, tools = engine.folder / "runtime", engine.folder / "tools"
    _fill(runtime)
    _link(tools)
    copy = engine.folder / "Copy"
    copy.write_text("FROM scratch\nCOPY . /\n")
    bases = {"RUN": runtime, "BUILD": tools}
    arguments = [
        f"--build-arg={name}={engine.build(folder, '--file', copy)}"
        for name, folder in bases.items()
    ]
    # The build stage has the tools of this machine, and reaches the package index as it does. Its
    # home is /, since it knows no users: what was downloaded or compiled before is found there.
    pip = engine.folder / "pip.conf"
    certificates = os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt")
    pip.write_text(f"[global]\ncert = {certificates}\n")
    cache = Path.home() / ".cache"
    cache.mkdir(exist_ok=True)
    mounts = ("/usr:/usr:ro", "/etc:/etc:ro", f"{pip}:/etc/pip.conf:ro", f"{cache}:/.cache")
    *command, _context = shlex.split(read_commands("podman build")[0], comments=True)
    volumes = [f"--volume={mount}" for mount in mounts]
    engine.must(*command, "--isolation=chroot", *arguments, *volumes, checkout)


def _fill(root: Path) -> None:
    """Puts the files of the packages below `root`, as the public base image has them."""
    listed = subprocess.run(
        ["dpkg-query", "--listfiles", *PACKAGES], capture_output=True, text=True
    )
    names = set()
    for line in listed.stdout.splitlines():
        top = line.split("/")[1] if line.startswith("/") else ""
        name = f"/usr{line}" if top in MERGED else line
        path = Path(name)
        if top and not name.startswith(NOT_IN_IMAGES) and (path.is_symlink() or path.is_file()):
            names.add(name[1:])
    root.mkdir()
    copy = f"tar --create --files-from=- | tar --extract --directory='{root}'"
    subprocess.run(["sh", "-c", copy], input="\n".join(names), text=True, check=True, cwd="/")
    _link(root)
    (root / "usr/bin/python3").symlink_to(PYTHON)


def _link(root: Path) -> None:
    (root / "usr").mkdir(parents=True, exist_ok=True)
    for name in MERGED:
        (root / name).symlink_to(f"usr/{name}")
    (root / "tmp").mkdir(mode=0o1777)
