"""server.yaml as a checked Config: every mistake at once, each with file, line, column and key.

The door of pydantic (with schema.py). Must not know what the values are used for.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass
from pathlib import Path
from typing import Any, Final, get_args, get_type_hints

from pydantic import ValidationError

from ..base.addresses import is_loopback
from ..base.formatting import in_command
from ..base.json_text import HIDDEN
from ..base.json_text import Path as KeyPath
from ..base.schedule import Schedule
from ..base.secret_files import is_exposed
from ..base.text import check_name
from ..errors import ConfigError
from . import explain, model, schema, values
from .documents import read_documents, text_of
from .secret_paths import SECRET_KEYS, is_secret_path
from .yaml_hints import describe_non_mapping
from .yaml_text import Document, Value, complaint, key_of, leaves, plain_value

_VARIABLE: Final = re.compile(r"\$\{([^}]*)\}")
_DAY_MS: Final = 24 * 3600 * 1000
_PUBLIC_FILES: Final = frozenset({"ca_file", "cert_file"})


@dataclass(frozen=True, slots=True)
class Loaded:
    """A configuration, what to tell the operator about it, and where each given key stands."""

    config: model.Config
    warnings: tuple[str, ...]
    # Key as in raft.listen: file:line, behind the variable that it names; not here: default.
    origins: Mapping[str, str]


def load(path: str | os.PathLike[str]) -> model.Config:
    """The configuration in the file `path`; ConfigError with one line for every mistake."""
    return load_with_origins(path).config


def load_with_origins(path: str | os.PathLike[str]) -> Loaded:
    """The same, with warnings and origins, for `heroctl config`."""
    name = os.fspath(path)
    try:
        text = text_of(path)
    except ConfigError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            error.hint = "name it with --config FILE or HEROCTL_CONFIG"
        raise
    if not text.strip():  # with the defaults it would found another cluster, without backups
        raise ConfigError(
            f"{name} is empty, as a full disk leaves it",
            hint="put a copy of it back; who wants the defaults writes a comment into it",
        )
    mode = Path(path).stat().st_mode
    document = _one_document(text, name)
    substituted = _substitute(document)
    _check_inline_secrets(document, substituted, name, mode)
    block = _validate(document, substituted, name)
    config = _build(block, document, name)
    origins = {
        key_of(path): f"{_by_environment(substituted.get(path))}{name}:{document.place(path)[0]}"
        for path, _ in leaves(document.value)
        if path
    }
    warnings = [*_other_port(block, config), *_check_api_listen(block, config), *_warnings(config)]
    return Loaded(config, tuple(warnings), origins)


def _one_document(text: str, name: str) -> Document:
    documents = read_documents(text, name=name)
    if len(documents) > 1:
        line = documents[1].place(())[0]
        raise ConfigError(f"{name}:{line}:1: a second document; allowed: one")
    document = documents[0] if documents else Document(value={})
    if not isinstance(document.value, dict):
        allowed = ", ".join(explain.keys_of(schema.Config))
        found = describe_non_mapping(document.value)
        raise ConfigError(f"{name}:1:1: must be a mapping of {allowed}; {found}")
    return document


def _by_environment(variables: str | None) -> str:
    return f"environment {variables} by " if variables else ""


def _substitute(document: Document) -> dict[KeyPath, str]:
    """Puts the environment's values in for ${NAME}; where that was done, and by which variables."""
    done: dict[KeyPath, str] = {}
    for path, value in list(leaves(document.value)):
        if not isinstance(value, str) or "${" not in value:
            continue
        names = _VARIABLE.findall(value)
        missing = [n for n in names if n not in os.environ]
        for name in missing:
            what = _describe_missing_variable(name, path)
            document.problems.append((document.place(path), path, what))
        if not missing:
            text = _VARIABLE.sub(lambda found: os.environ[found[1]], value)
            _put(document.value, path, text)
        done[path] = ", ".join(names)
    return done


def _describe_missing_variable(name: str, path: KeyPath) -> str:
    """Name the variable, unless the text in the braces may be a secret, as in ${NAME:-default}."""
    if not name.isidentifier():
        return "only the name of an environment variable is allowed in ${...}, without a default"
    shown = HIDDEN if is_secret_path(path) and not name.isupper() else repr(name)
    return f"the environment has no variable {shown}"


def _put(tree: Any, path: KeyPath, value: Value) -> None:
    for part in path[:-1]:
        tree = tree[part]
    tree[path[-1]] = value


def _check_inline_secrets(
    document: Document, substituted: Container[KeyPath], name: str, mode: int
) -> None:
    """A secret that stands in the file itself, while others may read the file, is a mistake."""
    if not mode & 0o007:
        return
    for path, value in leaves(document.value):
        is_secret = path and path[-1] in SECRET_KEYS and path not in substituted
        if is_secret and value not in (None, HIDDEN):
            what = (
                "a secret stands here, and others can read this file; allowed: ${VARIABLE}, or the "
                f"key {path[-1]}_file, or chmod o= {in_command(Path(name))}"
            )
            document.problems.append((document.place(path), path, what))


def _validate(document: Document, substituted: Mapping[KeyPath, str], name: str) -> schema.Config:
    """The checked blocks; ConfigError with every mistake of the text, its types and its values."""
    # A key without a value counts as left out, so that a block may be commented away.
    tree = {k: v for k, v in document.value.items() if v is not None}  # type: ignore[union-attr]
    problems = list(document.problems)
    block = None
    try:
        block = schema.Config.model_validate(tree)
    except ValidationError as error:
        if _read_as_needed(error, document, substituted):
            return _validate(document, substituted, name)
        told = {path for _, path, _ in problems}
        for place, path, what in explain.problems(error, document, schema.Config):
            source = (
                f" (from {substituted[path]} of the environment)" if path in substituted else ""
            )
            if path not in told:
                problems.append((place, path, what + source))
    problems += _open_files(document)
    told = {path for _, path, _ in problems}
    problems += [p for p in _beyond_loopback(document) if p[1] not in told]
    if problems or block is None:
        lines = [complaint(name, *problem) for problem in sorted(problems, key=lambda p: p[0])]
        raise ConfigError("\n".join(lines))
    return block


def _read_as_needed(
    error: ValidationError, document: Document, substituted: Container[KeyPath]
) -> bool:
    """Makes a number, or true or false, of what the environment gave where one is needed; True when
    it did so."""
    is_changed = False
    for path, text in explain.plain_values_needed(error, document):
        if path in substituted:
            value = plain_value(text.strip())
            if value is not None:
                _put(document.value, path, value)
                is_changed = True
    return is_changed


def _beyond_loopback(document: Document) -> list[tuple[tuple[int, int], KeyPath, str]]:
    """Addresses that other machines can reach, without TLS."""
    values = dict(leaves(document.value))
    found: list[tuple[tuple[int, int], KeyPath, str]] = []
    paths: tuple[KeyPath, ...] = (("raft", "listen"), ("raft", "advertise"), ("api", "listen"))
    for path in paths:
        address = values.get(path)
        if not isinstance(address, str) or values.get(("tls", "cert_file")) is not None:
            continue
        try:
            model.check_loopback(address)
        except ValueError as error:
            found.append((document.place(path), path, f"{error}, or {model.TLS_RULE}"))
    return found


def _open_files(document: Document) -> list[tuple[tuple[int, int], KeyPath, str]]:
    """Files that hold a secret and that others than their owner can read."""
    found = []
    for path, value in leaves(document.value):
        key = next((p for p in reversed(path) if isinstance(p, str)), "")
        if not key.endswith("_file") or key in _PUBLIC_FILES or not isinstance(value, str):
            continue
        if is_exposed(value):
            what = f"{value} can be read by others; allowed: chmod 600 {in_command(Path(value))}"
            found.append((document.place(path), path, what))
    return found


def _build(block: schema.Config, document: Document, name: str) -> model.Config:
    """The values of the checked blocks; ConfigError for values that do not go together."""
    own = block.node.name if "name" in block.node.model_fields_set else _host_name()
    peers = dict(block.raft.peers)
    listed = peers.pop(own, None)  # the same list may be used on every node
    advertise = block.raft.advertise or listed
    try:
        if listed is not None and listed != advertise:
            raise ConfigError(f"raft.peers: {own} is at {listed}, raft.advertise says {advertise}")
        raft = block.raft.model_copy(update={"peers": peers, "advertise": advertise})
        node = block.node.model_copy(update={"name": own})
        named = [
            s if s.name else s.model_copy(update={"name": f"{s.type}-{i}"})
            for i, s in enumerate(block.backup.storage, 1)
        ]
        backup = block.backup.model_copy(update={"storage": named})
        update = {"raft": raft, "node": node, "backup": backup}
        config: model.Config = _freeze(model.Config, block.model_copy(update=update))
        return config
    except (ConfigError, ValueError) as error:
        key = tuple(str(error).split(":", 1)[0].split("."))
        line, column = document.place(key)
        raise ConfigError(f"{name}:{line}:{column}: {error}") from error


def _host_name() -> str:
    try:
        return check_name(socket.gethostname().split(".")[0])
    except ValueError:
        return model.Node().name


def _freeze(kind: type[Any], block: Any) -> Any:
    """The frozen value of class `kind` with the fields of `block`, all the way down."""
    hints = get_type_hints(kind)
    return kind(**{f.name: _frozen(hints[f.name], getattr(block, f.name)) for f in fields(kind)})


def _frozen(hint: Any, value: Any) -> Any:
    inner = next((a for a in get_args(hint) if is_dataclass(a)), hint)
    if is_dataclass(inner) and isinstance(value, schema.Block):
        return _freeze(inner, value)  # type: ignore[arg-type]
    if isinstance(value, list):
        return tuple(_frozen(inner, item) for item in value)
    if isinstance(value, dict):
        return {key: _frozen(inner, item) for key, item in value.items()}
    return value


def _other_port(block: schema.Config, config: model.Config) -> Iterator[str]:
    """An own entry in raft.peers that does not lead to raft.listen, unless a port is mapped."""
    listens, told = (a.rpartition(":")[2] for a in (config.raft.listen, config.raft.advertised))
    if block.raft.advertise is None and listens != told:
        yield (
            f"raft.listen has port {listens}, but this node's own entry in raft.peers, where the "
            f"others look for it, is {config.raft.advertised}: correct one of them, or say with "
            "raft.advertise that the port is mapped"
        )


def _check_api_listen(block: schema.Config, config: model.Config) -> Iterator[str]:
    """Warn if other machines can reach the Raft port while the API has its loopback default."""
    if "listen" not in block.api.model_fields_set and not is_loopback(config.raft.advertised):
        host = config.raft.advertised.rpartition(":")[0]
        yield (
            "api.listen is not set, so clients on other machines cannot connect: set it to "
            f"{host}:{model.API_PORT}, or to {config.api.listen} if only local clients should"
        )


def _warnings(config: model.Config) -> list[str]:
    """What is allowed, but will not do what the operator expects."""
    found = [
        f"{key} is {HIDDEN}, as heroctl config show prints it: put the secret there"
        for key, value in values.leaves(config)
        if value == model.Secret(HIDDEN)
    ]
    backup = config.backup
    if backup.enabled and not (backup.encryption_key_file or backup.encryption_recipients):
        found.append("backup.enabled is true without backup.encryption_key_file: no snapshot")
    if backup.enabled and not backup.storage:
        found.append("backup.enabled is true without backup.storage: copies stay on this machine")
    if backup.continuous and not backup.enabled:
        found.append("backup.continuous does nothing without backup.enabled: true")
    schedule = Schedule(backup.schedule, backup.timezone)
    gap_days = schedule.longest_gap_ms() / _DAY_MS if backup.enabled else 0
    if backup.retention_days < 2 * gap_days:
        found.append(
            f"backup.retention_days is {backup.retention_days}, and up to {gap_days:.0f} days lie "
            f"between two snapshots: only backup.keep_at_least ({backup.keep_at_least}) keeps them"
        )
    target = backup.test_restore.target
    if backup.test_restore.enabled and target and target not in config.clusters:
        found.append(f"backup.test_restore.target is {target}, which clusters: does not name")
    if len(config.raft.peers) == 1:
        found.append("two nodes have no majority when one is lost; use one, three or five")
    return found
