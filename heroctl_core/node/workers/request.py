"""Turn the arguments of `connect` into a request that another process can execute."""

from __future__ import annotations

import hashlib
import json
import os
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path

from ...base.files import wrap_os_errors
from ...base.hosts import find_interpreter
from ...errors import UsageError
from ...state.extensions import Extension
from ...version import __version__
from ..opening import validate_extensions
from .run_directory import NodeRequest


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


def build_request(arguments: Mapping[str, object], references: Sequence[str]) -> NodeRequest:
    """Build this process's request from validated arguments of `ControlPlane.open`."""
    versions = [(extension.name, extension.version) for extension in load_extensions(references)]
    values = {name: _convert_argument(name, value) for name, value in arguments.items()}
    modules = [sys.modules[reference.partition(":")[0]] for reference in references]
    # This file stands for the installation, which a deployment may move without a new version.
    files = [__file__, values["config"], *(getattr(m, "__file__", None) for m in modules)]
    identity = [__version__, values, versions, [_describe_file(file) for file in files if file]]
    return NodeRequest(
        fingerprint=hashlib.sha256(json.dumps(identity, sort_keys=True).encode()).hexdigest(),
        python=find_interpreter(),
        import_path=[str(Path(entry).absolute()) for entry in sys.path],
        working_directory=str(Path.cwd()),
        arguments=values,
        extensions=list(references),
    )


def _convert_argument(name: str, value: object) -> object:
    """Make a path absolute, so that callers in different directories have the same request."""
    is_path = name in ("config", "data_dir", "key_file", "backup") and "://" not in str(value)
    return (
        str(Path(value).absolute()) if is_path and isinstance(value, str | os.PathLike) else value
    )


def _describe_file(name: object) -> tuple[str, str]:
    """Return the real path of a file and a digest of its content, if it is on the disk."""
    path = Path(str(name)).resolve()
    with wrap_os_errors(path):
        return str(path), hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
