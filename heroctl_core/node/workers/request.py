"""Turn the arguments of `connect` into a request that another process can execute."""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from importlib import import_module
from inspect import getattr_static
from pathlib import Path

from ...base.files.os_errors import wrap_os_errors
from ...base.hosts import find_interpreter
from ...base.user import expand_own_home
from ...config.peers import split_peers
from ...errors import UsageError
from ...state.extensions import Extension
from ...version import __version__
from ..opening import validate_extensions
from .run_directory import Caller, NodeRequest, compute_digest, read_file_version


def load_extensions(references: Sequence[str]) -> tuple[Extension, ...]:
    """Import the extensions that are named as `module:attribute`.

    Raises:
        UsageError: A reference is malformed, or does not lead to an Extension.
    """
    if not isinstance(references, list | tuple):
        raise UsageError('extensions must be a list of "module:attribute" strings')
    return validate_extensions([_load_extension(reference) for reference in references])


def _load_extension(reference: object) -> Extension:
    module, _, attribute = reference.partition(":") if isinstance(reference, str) else ("", "", "")
    is_valid = all(name.isidentifier() for name in (*module.split("."), attribute))
    if not is_valid or module == "__main__":
        raise UsageError(
            f'extension {reference!r} is not of the form "module:attribute"',
            hint="the node runs in its own process, so define the extension in a module to import",
        )
    try:
        extension = getattr(import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise UsageError(f"cannot load extension {reference}: {error}") from error
    if not isinstance(extension, Extension):
        raise UsageError(f"{reference} is a {type(extension).__name__}, not an Extension")
    return extension


def describe_caller(arguments: Mapping[str, object], references: Sequence[str]) -> Caller:
    """Build this process's request from validated arguments of `ControlPlane.open`."""
    extensions = load_extensions(references)
    versions = [(extension.name, extension.version) for extension in extensions]
    values = {name: _convert_argument(name, value) for name, value in arguments.items()}
    modules = [sys.modules[reference.partition(":")[0]] for reference in references]
    # This file stands for the installation, which a deployment may move without a new version.
    files = [__file__, values["config"], *(getattr(m, "__file__", None) for m in modules)]
    identity = [__version__, values, versions, [_describe_file(file) for file in files if file]]
    request = NodeRequest(
        fingerprint=compute_digest(identity),
        python=find_interpreter(),
        import_path=[str(Path(entry).absolute()) for entry in sys.path],
        working_directory=str(Path.cwd()),
        arguments=values,
        extensions=list(references),
    )
    sources = {
        extension.name: [reference, os.path.realpath(getattr(module, "__file__", None) or "/")]
        for extension, reference, module in zip(extensions, references, modules, strict=True)
    }
    return Caller(request, sources)


def drop_deleted_extensions(caller: Caller) -> Caller:
    """Return an earlier caller without the extensions that a deployment has since deleted."""

    def exists(reference: str, file: str) -> bool:
        name, _, attribute = reference.partition(":")
        module = sys.modules.get(name)
        is_same_file = os.path.realpath(getattr(module, "__file__", None) or "/") == file
        return hasattr(module, attribute) if is_same_file else Path(file).exists()

    return replace(caller, sources={k: v for k, v in caller.sources.items() if exists(*v)})


def check_no_module_is_hidden(caller: Caller, other: Caller, imported: Collection[str]) -> None:
    """Raise UsageError if another program's extension would import one of the caller's modules.

    The node has one import path, in which the caller's directories come first. A caller that has
    the same extensions or their modules is a deployment of that program, so it may replace them.
    """

    def find_replacement(file: Path, root: Path) -> Path | None:
        if not file.is_relative_to(root):
            return None
        relative = file.relative_to(root)
        if not all(map(str.isidentifier, relative.parent.parts)):  # Such as a virtual environment.
            return None
        candidates = (Path(entry, relative).resolve() for entry in caller.request.import_path)
        return next((path for path in candidates if path.is_file()), None)

    if caller.sources.keys() & other.sources.keys():
        return
    files = [Path(name).resolve() for name in imported]
    for name, (_, source) in other.sources.items():
        for root in (Path(entry).resolve() for entry in other.request.import_path):
            if not Path(source).is_relative_to(root) or find_replacement(Path(source), root):
                continue
            for file in files:
                found = find_replacement(file, root)
                if found and _describe_file(found)[1] != _describe_file(file)[1]:
                    raise UsageError(
                        f"extension {name} of a connected program would import {found} "
                        f"instead of {file}",
                        hint="rename one of the modules, because the programs share one node",
                    )


def list_new_modules(known: Mapping[str, object]) -> dict[str, list[int] | None]:
    """Return the version of each imported file, other than Python's, HeroCtl's and `known` ones."""
    skipped = {*sys.stdlib_module_names, "heroctl_core", "__main__"}
    files = [
        getattr_static(module, "__file__", None)  # A lazy module would load itself otherwise.
        for name, module in sys.modules.copy().items()
        if name.partition(".")[0] not in skipped
    ]
    return {f: read_file_version(f) for f in files if isinstance(f, str) and f not in known}


def _convert_argument(name: str, value: object) -> object:
    """Normalize paths and peers, so that callers who mean the same have the same request."""
    if name == "peers" and isinstance(value, str):
        return split_peers(value)
    is_path = name in ("config", "data_dir", "key_file", "backup") and "://" not in str(value)
    if is_path and isinstance(value, str | os.PathLike):
        return str(Path(expand_own_home(value)).absolute())
    return value


def _describe_file(name: object) -> tuple[str, str]:
    """Return the real path of a file and a digest of its content, if it is on the disk."""
    path = Path(str(name)).resolve()
    with wrap_os_errors(path):
        return str(path), hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
