"""What a build adds to pyproject.toml: its version, the README as the page of the package, and
machine code of the modules that each write goes through.

The version is a release, or that of a development build, which names its commit. A wheel that was
built where there is a C compiler has the machine code beside the sources and is for this kind of
machine and Python; every other one is plain Python and for all. `HEROCTL_PURE=1` asks for that.
"""

from __future__ import annotations

import atexit
import fcntl
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from functools import cache
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

ROOT = Path(__file__).parent
VERSION_FILE = "heroctl_core/version.py"
PICTURE = re.compile(r"!\[[^\]]*\]\((?!\w+:)[^)]*\)\n*")
RELATIVE_LINK = re.compile(r"\[([^\]]*)\]\((?!\w+:)([^)\s]+)\)")

COMPILED: Final = (
    "heroctl_core/base/codec.py",
    *(
        f"heroctl_core/state/{name}.py"
        for name in (
            *("audit", "command_kinds", "envelope", "events", "machine", "names", "outcome"),
            *("points", "requests", "rows", "tables", "validation", "versions"),
        )
    ),
)
COMPILER: Final = ("mypy==2.4.1", "setuptools>=77")
FLAGS: Final = ("CC", "CFLAGS", "CPPFLAGS", "LDFLAGS")  # what setuptools gives the C compiler
SETUP: Final = """
import sys
from mypyc.build import mypycify
from setuptools import setup
modules = sys.argv.pop().split()
# Nothing of the other modules is taken for granted: limits are looked up, not copied.
options = ["--follow-imports=skip", "--ignore-missing-imports", "--no-site-packages"]
made = mypycify([*options, *modules], opt_level="3", debug_level="0", group_name="heroctl")
setup(name="heroctl", ext_modules=made)
"""


def version() -> str:
    """`0.2.0` for the commit that names this release, `0.2.1.dev7+g1a2b3c4` seven commits later.

    An unpacked sdist has no git: there hatchling takes the version from PKG-INFO. A source tree
    without either, or a checkout that git cannot read, is told apart from the release as well.
    """
    text = (ROOT / VERSION_FILE).read_text(encoding="utf-8")
    release = re.search(r'^RELEASE\b.*"(\d+\.\d+\.)(\d+)"', text, re.MULTILINE)
    assert release, f"{VERSION_FILE} names no release"
    following = f"{release[1]}{int(release[2]) + 1}"
    unknown = f"{following}.dev0+unknown"
    if not (ROOT / ".git").exists():
        return unknown
    try:
        named = _git("log", "-1", "--format=%H", "-G^RELEASE", "--", VERSION_FILE)
        later = _git("rev-list", "--count", f"{named}..HEAD") if named else "0"
        if later == "0" and _git("rev-parse", "--is-shallow-repository") == "false":
            return release[1] + release[2]
        return f"{following}.dev{later}+g{_git('rev-parse', '--short=7', 'HEAD')}"
    except (OSError, subprocess.CalledProcessError) as error:
        # Git is missing, or it refuses the checkout, for example one that another user owns.
        reason = (getattr(error, "stderr", None) or str(error)).partition("\n")[0]
        print(f"warning: git failed, so the version is {unknown}: {reason}", file=sys.stderr)
        return unknown


def _git(*words: str) -> str:
    command = ["git", "-C", str(ROOT), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


class WheelHook(BuildHookInterface):  # type: ignore[type-arg]
    """Puts machine code into the wheel, and the version: nobody looks at git or metadata there."""

    def dependencies(self) -> list[str]:
        """What compiling needs, unless it was done before."""
        return list(COMPILER) if can_compile() and not machine_code().is_dir() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Adds nothing to an editable install: its commit and its sources change."""
        if version == "editable":
            return
        self._folder = tempfile.TemporaryDirectory()
        built = Path(self._folder.name) / "_built.py"
        built.write_text(f'__version__ = "{self.metadata.version}"\n', encoding="utf-8")
        build_data["force_include"][str(built)] = "heroctl_core/_built.py"
        if not can_compile():
            return
        try:
            code = compile_modules()
        except subprocess.CalledProcessError:
            self.app.display_warning("compiling failed: this wheel is plain Python, and slower")
            return
        build_data["pure_python"], build_data["infer_tag"] = False, True
        for path in code.rglob("*.so"):
            build_data["force_include"][str(path)] = str(path.relative_to(code))


def can_compile() -> bool:
    """Whether this machine has what it takes. Not for a Python without the global lock: machine
    code of mypyc would bring the lock back."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    return (
        not os.environ.get("HEROCTL_PURE")
        and sys.implementation.name == "cpython"
        and not sysconfig.get_config_var("Py_GIL_DISABLED")
        and shutil.which(compiler) is not None
        and Path(sysconfig.get_path("include"), "Python.h").is_file()
    )


def machine_code() -> Path:
    """The folder with the machine code of these sources, once it was made: further builds, of this
    checkout or another one, take seconds."""
    made_by = [sys.version, sysconfig.get_platform(), *map(os.environ.get, FLAGS)]
    digest = hashlib.sha256(repr((COMPILER, SETUP, COMPILED, made_by)).encode())
    for name in COMPILED:
        digest.update((ROOT / name).read_bytes())
    return kept() / f"{sys.implementation.cache_tag}-{digest.hexdigest()[:16]}"


@cache
def kept() -> Path:
    """Where machine code stays for further builds. Until the end of this one where there is no such
    place: who installs a service often has no home."""
    try:
        folder = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "heroctl-build"
        folder.mkdir(parents=True, exist_ok=True)
        Path(folder, "lock").touch()
    except (OSError, RuntimeError):
        folder = Path(tempfile.mkdtemp(prefix="heroctl-build-"))
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def compile_modules() -> Path:
    """That folder, which is made now unless it is there: up to a minute."""
    target = machine_code()
    with (
        Path(target.parent, "lock").open("w") as lock,
        tempfile.TemporaryDirectory(dir=target.parent) as folder,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)  # two builds at once would both take a minute
        if target.is_dir():
            return target
        shutil.copytree(ROOT / "heroctl_core", Path(folder, "heroctl_core"))
        words = ["build_ext", "--build-lib", "made", " ".join(COMPILED)]
        subprocess.run([sys.executable, "-c", SETUP, *words], cwd=folder, check=True)
        Path(folder, "made").rename(target)
        return target


def page(readme: str, source: str | None) -> str:
    """The README with links that work on any page: they lead to the repository at `source`, and are
    plain words while the project has no public one. Pictures of the repository are left out."""
    readme = PICTURE.sub("", readme)
    if source is None:
        return RELATIVE_LINK.sub(r"\1", readme)
    return RELATIVE_LINK.sub(rf"[\1]({source.rstrip('/')}/blob/HEAD/\2)", readme)


class PageHook(MetadataHookInterface):
    """Makes the README the long description; `Source` in [project.urls] says where links lead."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Sets `readme`, but for an unpacked sdist, which brings the page that was made for it."""
        if "readme" not in metadata:
            text = (ROOT / "README.md").read_text(encoding="utf-8")
            text = page(text, metadata.get("urls", {}).get("Source"))
            metadata["readme"] = {"content-type": "text/markdown", "text": text}
