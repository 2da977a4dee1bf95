"""Build a node image with Debian's buildah and run it with podman, without a registry.

The Containerfile's base images are assembled from this machine's Debian packages. This works
without systemd and without permission to raise limits, as on many CI machines.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.machines.install_page import read_commands

PYTHON = Path(os.path.realpath("/usr/bin/python3")).name
# The contents of gcr.io/distroless/python3, by their package names in Debian 12 or 13.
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
MERGED = ("bin", "lib", "lib64", "sbin")  # These are links to the same names in /usr.

# A crun wrapper that drops rlimits, because raising them is not allowed everywhere.
RUNTIME = f"""#!{sys.executable} -IS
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
    """A runner for podman and buildah commands with private storage."""

    def __init__(self, folder: Path, pid: int) -> None:
        self.folder = folder
        # Commands share the mount namespace of the process `pid`.
        self.command_prefix = ["nsenter", f"--target={pid}", "--mount"]
        self.env = {"CONTAINERS_CONF": str(folder / "containers.conf"),
                    "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf")}  # fmt: skip

    def run(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command and return its result."""
        command = [*self.command_prefix, *map(str, words)]
        env = os.environ | self.env
        return subprocess.run(
            command, capture_output=True, text=True, check=False, env=env, input=stdin
        )

    def must(self, *words: object) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.run(*words)
        assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout

    def build(self, context: Path, *words: object) -> str:
        """Build an image and return its id."""
        build = ("buildah", "build", "--isolation", "chroot", "--format", "docker", "--quiet")
        return self.must(*build, *words, context).split()[-1]


@contextmanager
def containers(folder: Path, settings: str = "") -> Iterator[Containers]:
    """Run a private container engine, with more `settings` in containers.conf. Requires root."""
    folder.mkdir()
    runtime = folder / "crun"
    runtime.write_text(RUNTIME)
    runtime.chmod(0o755)
    (folder / "containers.conf").write_text(SETTINGS.format(runtime=runtime) + settings)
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
            os.chown("/dev/null", 0, 0)  # crun gives the standard streams to the container's user.


def build_image(engine: Containers, checkout: Path) -> None:
    """Build the image `heroctl` from the unchanged Containerfile with the manual's command."""
    runtime = engine.folder / "runtime"
    tools = engine.folder / "tools"
    _copy_base_files(runtime)
    _create_base_directories(tools)
    copy = engine.folder / "Copy"
    copy.write_text("FROM scratch\nCOPY . /\n")
    bases = {"RUN": runtime, "BUILD": tools}
    arguments = [
        f"--build-arg={name}={engine.build(folder, '--file', copy)}"
        for name, folder in bases.items()
    ]
    # The build stage uses this machine's tools and package index. Its home is /, because it has no
    # users, so the download and build cache is mounted there.
    pip = engine.folder / "pip.conf"
    certificates = os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt")
    pip.write_text(f"[global]\ncert = {certificates}\n")
    cache = Path.home() / ".cache"
    cache.mkdir(exist_ok=True)
    mounts = ("/usr:/usr:ro", "/etc:/etc:ro", f"{pip}:/etc/pip.conf:ro", f"{cache}:/.cache")
    *command, _context = shlex.split(read_commands("podman build")[0], comments=True)
    volumes = [f"--volume={mount}" for mount in mounts]
    engine.must(*command, "--isolation=chroot", *arguments, *volumes, checkout)


def _copy_base_files(root: Path) -> None:
    """Copy the packages' files into `root`, laid out as in the public base image."""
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
    _create_base_directories(root)
    (root / "usr/bin/python3").symlink_to(PYTHON)


def _create_base_directories(root: Path) -> None:
    (root / "usr").mkdir(parents=True, exist_ok=True)
    for name in MERGED:
        (root / name).symlink_to(f"usr/{name}")
    (root / "tmp").mkdir(mode=0o1777)
