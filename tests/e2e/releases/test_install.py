"""Each installation method, in a fresh environment, followed by a save and a restore."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tarfile
import zipfile
from email import message_from_bytes
from email.message import Message
from pathlib import Path

import pytest
from readme_renderer import markdown

from tests.harness.checkouts import make_checkout, run
from tests.harness.paths import ROOT

pytestmark = pytest.mark.slow

BIN = Path(sys.executable).parent
UV = BIN / "uv"
THIS_PYTHON = f"--python={sys.executable}"  # Otherwise uv follows .python-version.
# Private files that may be in a checkout.
STRAY = (".env", "backup.key", "secrets/backup.key", "examples/deploy/secrets/node-1.key")
# The commands that a user types in a second terminal after `heroctl dev`.
MAIN_JOB = """
set -e
echo '{kind: job, name: web, spec: {image: "app:2"}}' | heroctl job put -f -
heroctl snapshot save snap.tar.gz
heroctl job delete web --yes
heroctl snapshot restore snap.tar.gz --online --yes --confirm-cluster dev
heroctl job get web
"""


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Return the checkout, and the sdist and wheel built from it."""
    checkout = make_checkout(tmp_path_factory.mktemp("built") / "checkout")
    for name in STRAY:
        (checkout / name).parent.mkdir(exist_ok=True)
        (checkout / name).write_text("a secret")
    run(UV, "build", THIS_PYTHON, "--quiet", "--out-dir", checkout / "dist", cwd=checkout)
    (sdist,) = (checkout / "dist").glob("*.tar.gz")
    (wheel,) = (checkout / "dist").glob("*.whl")
    return {"checkout": checkout, "sdist": sdist, "wheel": wheel}


WAYS = {
    "uv": ([UV, "tool", "install", "{wheel}"], ["bin/heroctl"]),
    "git": ([UV, "tool", "install", "git+file://{checkout}"], ["bin/heroctl"]),
    "pipx": ([BIN / "pipx", "install", "{sdist}"], ["bin/heroctl"]),
    "uvx": ([], [BIN / "uvx", "--from", "{wheel}", "heroctl"]),
}


def environment(folder: Path) -> dict[str, str]:
    """Return an environment with tools installed in `folder` and a shared download cache."""
    own = {"UV_TOOL_DIR": "tools", "UV_TOOL_BIN_DIR": "bin", "PIPX_HOME": "tools",
           "PIPX_BIN_DIR": "bin"}  # fmt: skip
    python = {"UV_PYTHON": sys.executable, "PIPX_DEFAULT_PYTHON": sys.executable}
    return {
        **{k: v for k, v in os.environ.items() if not k.startswith(("HEROCTL_", "PYTHON"))},
        **{name: str(folder / tool) for name, tool in own.items()},
        **python,
        "UV_CONSTRAINT": str(ROOT / "requirements.lock"),
    }


@pytest.mark.timeout(1800)  # Without a wheel for this Python, the installer compiles zstandard.
@pytest.mark.parametrize(
    "way", [way if way == "uv" else pytest.param(way, marks=pytest.mark.long) for way in WAYS]
)
def test_installed_command_saves_and_restores(
    way: str, built: dict[str, Path], tmp_path: Path
) -> None:
    install, command = (
        [str(word).format(**built) for word in arguments] for arguments in WAYS[way]
    )
    env = environment(tmp_path)
    if install:
        done = subprocess.run(install, env=env, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    dev = [*command, "dev", "--nodes", "1", "--data-dir", "dev"]
    with subprocess.Popen(
        dev, cwd=tmp_path, env=env, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        assert process.stdout is not None
        result = ""
        while "heroctl status" not in result:
            line = process.stdout.readline()
            assert line, result
            result += line
        script = f". {tmp_path}/dev/env\n{MAIN_JOB}"
        done = subprocess.run(["sh", "-c", script], cwd=tmp_path, env=env, capture_output=True,
                              text=True)  # fmt: skip
        os.killpg(process.pid, signal.SIGINT)  # as Ctrl-C does
        process.communicate(timeout=60)
    assert done.returncode == 0, done.stderr
    assert "included: 1 jobs, 0 secrets" in done.stdout and "app:2" in done.stdout
    assert process.returncode in (0, 130)  # uvx reports the interrupt itself.


def read_metadata(wheel: Path) -> Message:
    """Return the wheel's package metadata."""
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return message_from_bytes(archive.read(name))


def test_wheel_contains_exactly_the_two_packages(built: dict[str, Path]) -> None:
    with zipfile.ZipFile(built["wheel"]) as archive:
        names = {name for name in archive.namelist() if not re.search(r"\.dist-info/|\.so$", name)}
    listed = run("git", "ls-files", "heroctl_core", "heroctl_cli", cwd=built["checkout"])
    assert names - {"heroctl_core/_built.py"} == set(listed.splitlines())


def test_sdist_contains_only_committed_files(built: dict[str, Path]) -> None:
    with tarfile.open(built["sdist"]) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    listed = {*run("git", "ls-files", cwd=built["checkout"]).splitlines()}
    assert names - {"PKG-INFO"} == {name for name in listed if not name.startswith(".ci/")}


def test_pure_wheel_is_platform_independent(built: dict[str, Path], tmp_path: Path) -> None:
    env = {**os.environ, "HEROCTL_PURE": "1"}
    build = [
        UV,
        "build",
        THIS_PYTHON,
        "--quiet",
        "--wheel",
        "--out-dir",
        tmp_path,
        built["checkout"],
    ]
    subprocess.run(build, env=env, check=True)
    (wheel,) = tmp_path.glob("*-py3-none-any.whl")
    shown = (
        "from heroctl_core.node.release_info import get_release_info; "
        "print(get_release_info()['state_machine'])"
    )
    for where in (wheel, built["wheel"]):
        expected = "python" if "-none-any" in where.name else "compiled"
        folder = tmp_path / where.stem
        with zipfile.ZipFile(where) as archive:
            archive.extractall(folder)
        assert run(sys.executable, "-c", shown, cwd=folder) == expected


def test_package_description_renders_without_relative_links(built: dict[str, Path]) -> None:
    shown = read_metadata(built["wheel"])
    assert shown["Description-Content-Type"] == "text/markdown"
    page = markdown.render(shown.get_payload(decode=True).decode())
    assert page is not None and re.search(r"<h2[^>]*>Documentation<", page)
    links = re.findall(r'href="([^"]*)"', page)
    assert [link for link in links if not link.startswith(("https://", "#"))] == []


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        (None, "see limits and [it](https://a.b)"),
        (
            "https://a.b/c/",
            "see [limits](https://a.b/c/blob/HEAD/docs/reference/limits.md#x) and [it](https://a.b)",
        ),
    ],
)
def test_description_links_point_to_source_repository(source: str | None, shown: str) -> None:
    text = "![a](docs/a.png)\n\nsee [limits](docs/reference/limits.md#x) and [it](https://a.b)"
    assert (
        run_with_hatch_build(f"print(hatch_build.render_description({text!r}, {source!r}))")
        == shown
    )


def test_build_works_without_home_directory() -> None:
    nowhere = "import os; os.environ['XDG_CACHE_HOME'] = '/dev/null/none'"
    folder = "folder = hatch_build.get_compiled_dir().parent; print(folder.is_dir(), folder)"
    was_there, path = run_with_hatch_build(f"{nowhere}; {folder}").split()
    assert (was_there, Path(path).exists()) == ("True", False)


def test_build_cache_depends_on_compiler_flags() -> None:
    first = (
        "import os; first = hatch_build.get_compiled_dir(); os.environ['CFLAGS'] = '-march=native'"
    )
    assert (
        run_with_hatch_build(f"{first}; print(first == hatch_build.get_compiled_dir())") == "False"
    )


def run_with_hatch_build(code: str) -> str:
    """Run a line of Python with hatch_build imported, and return its output."""
    python = ["run", THIS_PYTHON, "--quiet", "--no-project", "--with=hatchling", "python", "-Bc"]
    return run(UV, *python, f"import hatch_build; {code}", cwd=ROOT)
