"""Build hooks for the version, the package description and the compiled write path.

The version is either a release or a development version that names its commit. If a C compiler is
available, the wheel contains compiled modules next to their sources and is specific to the platform
and Python version. Otherwise, or with `HEROCTL_PURE=1`, it is pure Python.
"""

from __future__ import annotations

import atexit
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
            *("audit", "command_kinds", "compatibility", "envelope", "events", "isolation"),
            *("machine", "names", "outcome", "points", "requests", "rows", "tables", "validation"),
            *("versions", "view"),
        )
    ),
)
COMPILER: Final = ("mypy==2.5.0", "setuptools>=77")
FLAGS: Final = ("CC", "CFLAGS", "CPPFLAGS", "LDFLAGS")  # setuptools passes these to the compiler.
SETUP: Final = """
import sys
from mypyc.build import mypycify
from setuptools import setup
modules = sys.argv.pop().split()
# Skip the other modules, so that limits are looked up at runtime instead of being inlined.
options = ["--follow-imports=skip", "--ignore-missing-imports", "--no-site-packages"]
made = mypycify([*options, *modules], opt_level="3", debug_level="0", group_name="heroctl")
setup(name="heroctl", ext_modules=made)
"""


def version() -> str:
    """Return `0.2.0` for a release commit, or `0.2.1.dev7+g1a2b3c4` seven commits later.

    For an unpacked sdist, which has no git data, hatchling reads the version from PKG-INFO. A
    source tree with neither, or a checkout that git cannot read, gets a development version.
    """
    text = (ROOT / VERSION_FILE).read_text(encoding="utf-8")
    release = re.search(r'^RELEASE\b.*"(\d+\.\d+\.)(\d+)"', text, re.MULTILINE)
    assert release, f"{VERSION_FILE} names no release"
    following = f"{release[1]}{int(release[2]) + 1}"
    unknown = f"{following}.dev0+unknown"
    if not (ROOT / ".git").exists():
        return unknown
    try:
        release_commit = _run_git("log", "-1", "--format=%H", "-G^RELEASE", "--", VERSION_FILE)
        commits_since = (
            _run_git("rev-list", "--count", f"{release_commit}..HEAD") if release_commit else "0"
        )
        if commits_since == "0" and _run_git("rev-parse", "--is-shallow-repository") == "false":
            return release[1] + release[2]
        return f"{following}.dev{commits_since}+g{_run_git('rev-parse', '--short=7', 'HEAD')}"
    except (OSError, subprocess.CalledProcessError) as error:
        # Git is missing, or it refuses the checkout, for example one that another user owns.
        reason = (getattr(error, "stderr", None) or str(error)).partition("\n")[0]
        print(f"warning: git failed, so the version is {unknown}: {reason}", file=sys.stderr)
        return unknown


def _run_git(*arguments: str) -> str:
    command = ["git", "-C", str(ROOT), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


class WheelHook(BuildHookInterface):  # type: ignore[type-arg]
    """Add compiled modules and the version, so that no runtime lookup is needed."""

    def dependencies(self) -> list[str]:
        """Return the build requirements for compiling, unless the result is cached."""
        return list(COMPILER) if can_compile() and not get_compiled_dir().is_dir() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the generated files, except to editable installs, whose sources change."""
        if version == "editable":
            return
        self._directory = tempfile.TemporaryDirectory()
        built = Path(self._directory.name) / "_built.py"
        built.write_text(f'__version__ = "{self.metadata.version}"\n', encoding="utf-8")
        build_data["force_include"][str(built)] = "heroctl_core/_built.py"
        if not can_compile():
            return
        try:
            code = compile_modules()
        except subprocess.CalledProcessError:
            self.app.display_warning("compiling failed: this wheel is pure Python, and slower")
            return
        build_data["pure_python"], build_data["infer_tag"] = False, True
        for path in code.rglob("*.so"):
            build_data["force_include"][str(path)] = str(path.relative_to(code))


def can_compile() -> bool:
    """Check whether the modules can and should be compiled on this machine.

    Free-threaded Python is excluded, because mypyc's modules would re-enable the GIL. Windows
    is excluded, because only nodes use the compiled code.
    """
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    return (
        not os.environ.get("HEROCTL_PURE")
        and sys.platform != "win32"
        and sys.implementation.name == "cpython"
        and not sysconfig.get_config_var("Py_GIL_DISABLED")
        and shutil.which(compiler) is not None
        and Path(sysconfig.get_path("include"), "Python.h").is_file()
    )


def get_compiled_dir() -> Path:
    """Return the cache directory for the compiled modules of the current sources.

    Once it exists, builds of this or any other checkout take seconds.
    """
    made_by = [sys.version, sysconfig.get_platform(), *map(os.environ.get, FLAGS)]
    digest = hashlib.sha256(repr((COMPILER, SETUP, COMPILED, made_by)).encode())
    for name in COMPILED:
        digest.update((ROOT / name).read_bytes())
    return ensure_cache_dir() / f"{sys.implementation.cache_tag}-{digest.hexdigest()[:16]}"


@cache
def ensure_cache_dir() -> Path:
    """Return the build cache directory, or a temporary one if it cannot be created.

    The account that installs a service often has no home directory.
    """
    try:
        directory = (
            Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "heroctl-build"
        )
        directory.mkdir(parents=True, exist_ok=True)
        Path(directory, "lock").touch()
    except (OSError, RuntimeError):
        directory = Path(tempfile.mkdtemp(prefix="heroctl-build-"))
        atexit.register(shutil.rmtree, directory, ignore_errors=True)
    return directory


def compile_modules() -> Path:
    """Compile the modules unless they are cached, and return their directory.

    Compiling takes up to a minute.
    """
    import fcntl  # Windows lacks this module.

    target = get_compiled_dir()
    with (
        Path(target.parent, "lock").open("w") as lock,
        tempfile.TemporaryDirectory(dir=target.parent) as directory,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)  # Concurrent builds compile only once.
        if target.is_dir():
            return target
        shutil.copytree(ROOT / "heroctl_core", Path(directory, "heroctl_core"))
        arguments = ["build_ext", "--build-lib", "made", " ".join(COMPILED)]
        subprocess.run([sys.executable, "-c", SETUP, *arguments], cwd=directory, check=True)
        Path(directory, "made").rename(target)
        return target


def render_description(readme: str, source: str | None) -> str:
    """Rewrite the README's relative links so that they work on a package index.

    Links point to the repository at `source`, or become plain text if it is None. Images with
    relative paths are removed.
    """
    readme = PICTURE.sub("", readme)
    if source is None:
        return RELATIVE_LINK.sub(r"\1", readme)
    return RELATIVE_LINK.sub(rf"[\1]({source.rstrip('/')}/blob/HEAD/\2)", readme)


class PageHook(MetadataHookInterface):
    """Use the README as the long description, with links to `Source` in [project.urls]."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Set `readme`, unless an unpacked sdist already provides it."""
        if "readme" not in metadata:
            text = (ROOT / "README.md").read_text(encoding="utf-8")
            text = render_description(text, metadata.get("urls", {}).get("Source"))
            metadata["readme"] = {"content-type": "text/markdown", "text": text}
