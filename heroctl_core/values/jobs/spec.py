"""The spec of a job with `run_by: heroctl`: its keys, their defaults and their checks.

Error messages never quote the value of a variable or an argument, which may be confidential.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import field
from typing import Any, Final, TypeVar

from ...base.deferred import dataclass
from ...base.formatting import describe_type, did_you_mean
from ...base.quoting import quote
from ...base.text import NAME_RULE
from ...errors import Invalid
from ...state.names import find_name_error

# A change to one of these keys makes a new version, which replaces the containers.
RUNTIME_KEYS: Final = (
    *("image", "command", "env", "secrets", "secret_files"),
    *("ports", "host_ports", "volumes", "resources"),
)
KEYS: Final = ("run_by", "machines", "replicas", "health", "update", *RUNTIME_KEYS)
MAX_REPLICAS: Final = 1000
_NAME_PATTERN: Final = r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"
_MAX_DURATION_S: Final = 86_400
# With these prefixes, Podman reads an image from the machine's files instead of a registry.
_LOCAL_TRANSPORTS: Final = (
    "containers-storage|dir|docker-archive|docker-daemon|oci|oci-archive|ostree|sif|tarball"
)

_T = TypeVar("_T")
_Parser = Callable[[str, Any], _T]


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A check of a named port: an HTTP request for `path`, or a TCP connection if it is None."""

    port: str
    path: str | None = None
    host: str | None = None  # the request's Host header
    restart_after_s: float | None = None  # of being unhealthy, after having been ready


@dataclass(frozen=True, slots=True)
class UpdatePolicy:
    """The timing of a rollout, and whether a failed one returns to the stable version."""

    min_healthy_s: float = 10
    deadline_s: float = 300
    drain_s: float = 5
    stop_s: float = 30
    rollback: bool = True


_NESTED_KEYS: Final = {"health": HealthCheck.__match_args__, "update": UpdatePolicy.__match_args__}
SPEC_KEYS: Final = (*KEYS, *(f"{key}.{sub}" for key, subs in _NESTED_KEYS.items() for sub in subs))


@dataclass(frozen=True, slots=True)
class Volume:
    """A named volume and the path at which the container sees it."""

    name: str
    path: str


@dataclass(frozen=True, slots=True)
class JobSpec:
    """A checked job spec. `machines` is empty if the scheduler places the `replicas`."""

    document: Mapping[str, Any] = field(repr=False)  # the spec as it was written
    machines: tuple[str, ...]
    replicas: int
    health: HealthCheck | None
    update: UpdatePolicy
    image: str | None
    command: tuple[str, ...]
    env: Mapping[str, str] = field(repr=False)
    secrets: Mapping[str, str]  # secret names by variable
    secret_files: Mapping[str, str]  # secret names by path
    ports: Mapping[str, int]
    host_ports: Mapping[str, int]
    volumes: tuple[Volume, ...]
    memory_mb: int | None

    @property
    def may_overlap(self) -> bool:
        """Whether a new replica may start before the one that it replaces has stopped."""
        return bool(self.ports) and not self.volumes and not self.host_ports

    @property
    def secret_names(self) -> frozenset[str]:
        """The names of all secrets that the job uses."""
        return frozenset([*self.secrets.values(), *self.secret_files.values()])

    @property
    def driver(self) -> str:
        """The kind of driver that the job needs: `container` or `process`."""
        return "container" if self.image else "process"

    def list_keys(self) -> list[str]:
        """Return the keys that the spec uses, named as in SPEC_KEYS."""
        nested = [f"{key}.{sub}" for key in _NESTED_KEYS for sub in self.document.get(key, ())]
        return [*self.document, *nested]


def is_run_by_heroctl(spec: Mapping[str, Any]) -> bool:
    """Return whether a job's spec asks HeroCtl to run it."""
    return spec.get("run_by") == "heroctl"


def is_job_name(name: str) -> bool:
    """Return whether a job with `run_by: heroctl` may have this name."""
    return re.fullmatch(_NAME_PATTERN, name) is not None


def parse_job_spec(name: str, document: object) -> JobSpec:
    """Check the spec of the job `name`, and fill in the defaults.

    Raises:
        Invalid: The job cannot run. The message names the key.
    """
    if isinstance(document, Mapping) and "schedule" in document:
        raise Invalid(
            f"job {name}: spec.schedule cannot be combined with run_by: heroctl; "
            "run scheduled commands with heroctl task serve"
        )
    try:
        _parse_name("the name", name)
        spec = _parse_spec(_parse_keys("spec", document, KEYS))
        _check_combinations(spec)
    except ValueError as error:
        raise Invalid(f"job {name}: {error}") from None
    return spec


def _parse_spec(document: Mapping[str, Any]) -> JobSpec:
    def read(key: str, parse: _Parser[_T], default: _T) -> _T:
        return parse(f"spec.{key}", document[key]) if key in document else default

    machines: tuple[str, ...] = read("machines", _list_of(_parse_name), ())
    return JobSpec(
        document=document,
        machines=machines,
        replicas=read("replicas", _integer_in(0, MAX_REPLICAS), len(machines) or 1),
        health=read("health", _parse_health, None),
        update=read("update", _parse_update, UpdatePolicy()),
        image=read("image", _parse_image, None),
        command=read("command", _list_of(_parse_argument), ()),
        env=read("env", _map_of(_parse_variable, _parse_line), {}),
        secrets=read("secrets", _map_of(_parse_variable, _parse_secret_name), {}),
        secret_files=read("secret_files", _map_of(_parse_path, _parse_secret_name), {}),
        ports=read("ports", _map_of(_parse_port_name, _parse_port), {}),
        host_ports=read("host_ports", _map_of(_parse_port_name, _parse_port), {}),
        volumes=read("volumes", _list_of(_parse_volume), ()),
        memory_mb=read("resources", _parse_memory, None),
    )


def _check_combinations(spec: JobSpec) -> None:
    if not spec.image and not spec.command:
        raise ValueError("spec needs an image, or a command to run as a process")
    if not spec.image and (spec.secret_files or spec.memory_mb is not None):
        raise ValueError("spec.secret_files and spec.resources need a container; add an image")
    if "machines" in spec.document and "replicas" in spec.document:
        raise ValueError("spec has both machines and replicas; remove one")
    if "machines" in spec.document and not spec.machines:
        raise ValueError("spec.machines is empty; to run nothing, use replicas: 0")
    if spec.volumes and not spec.machines and spec.replicas:
        raise ValueError("spec.volumes needs machines, because a volume stays on its machine")
    for port in [*spec.host_ports, *([spec.health.port] if spec.health else [])]:
        if port not in spec.ports:
            raise ValueError(f"spec.ports has no port named {port}")
    if spec.update.deadline_s <= spec.update.min_healthy_s:
        raise ValueError("spec.update.deadline_s must be greater than min_healthy_s")
    unique_values: dict[str, list[Any]] = {
        "machine": [*spec.machines],
        "variable": [*spec.env, *spec.secrets],
        "host port": [*spec.host_ports.values()],
        "path": [*spec.secret_files, *(volume.path for volume in spec.volumes)],
    }
    for what, values in unique_values.items():
        if len(set(values)) < len(values):
            raise ValueError(f"spec has the {what} {Counter(values).most_common(1)[0][0]} twice")


def _parse_keys(
    where: str, value: object, allowed: Collection[str], required: Collection[str] = ()
) -> Mapping[str, Any]:
    """Return `value` if it is a map with all required keys and no unknown ones."""
    if not isinstance(value, Mapping):
        raise ValueError(f"{where} is {describe_type(value)}, not a map")
    for key in value:
        if key not in allowed:
            advice = did_you_mean(key, allowed) or f"; allowed: {', '.join(allowed)}"
            raise ValueError(f"{where} has the unknown key {quote(key)}{advice}")
    for key in required:
        if key not in value:
            raise ValueError(f"{where}.{key} is missing")
    return value


def _text_matching(pattern: str, expected: str) -> _Parser[str]:
    def parse(where: str, value: object) -> str:
        if not isinstance(value, str):
            raise ValueError(f"{where} is {describe_type(value)}, not text; put it in quotes")
        if not re.fullmatch(pattern, value):
            raise ValueError(f"{where} must be {expected}")
        return value

    return parse


def _integer_in(low: int, high: int) -> _Parser[int]:
    def parse(where: str, value: object) -> int:
        if type(value) is not int or not low <= value <= high:
            raise ValueError(f"{where} must be an integer from {low} to {high}")
        return value

    return parse


def _list_of(parse_item: _Parser[_T]) -> _Parser[tuple[_T, ...]]:
    def parse(where: str, value: object) -> tuple[_T, ...]:
        if not isinstance(value, list | tuple):
            raise ValueError(f"{where} is {describe_type(value)}, not a list")
        return tuple(parse_item(f"{where}[{index}]", item) for index, item in enumerate(value))

    return parse


def _map_of(parse_key: _Parser[str], parse_value: _Parser[_T]) -> _Parser[Mapping[str, _T]]:
    def parse(where: str, value: object) -> Mapping[str, _T]:
        if not isinstance(value, Mapping):
            raise ValueError(f"{where} is {describe_type(value)}, not a map")
        return {
            parse_key(f"the key {quote(key)} of {where}", key): parse_value(f"{where}.{key}", item)
            for key, item in value.items()
        }

    return parse


_parse_name = _text_matching(_NAME_PATTERN, NAME_RULE)
_parse_image = _text_matching(
    rf"(?!({_LOCAL_TRANSPORTS}):)[A-Za-z0-9][A-Za-z0-9_.:/@-]*", "an image such as shop/web:2.15"
)
_parse_argument = _text_matching(r"[^\0]*", "text without a zero byte")
_parse_line = _text_matching(r"[^\0\r\n]*", "a single line")
_parse_variable = _text_matching(r"[A-Za-z_][A-Za-z0-9_]*", "a variable name such as DB_HOST")
_parse_port_name = _text_matching(r"[a-z][a-z0-9_]{0,30}", "a lowercase port name such as http")
_parse_url_path = _text_matching(r"/[!-~]*", "a URL path such as /healthz")
_parse_host = _text_matching(r"[A-Za-z0-9_.:\[\]-]{1,260}", "a host name such as shop.example.org")
_parse_path = _text_matching(
    r"(/(?!\.\.?(/|$))[\w.@+-]+)+", "an absolute path of letters, digits and . _ - @ +"
)
_parse_port = _integer_in(1, 65535)


def _parse_secret_name(where: str, value: object) -> str:
    if problem := find_name_error(value):
        raise ValueError(f"{where} is the name of a secret, and {problem}")
    return str(value)


def _parse_health(where: str, value: object) -> HealthCheck:
    keys = _parse_keys(where, value, HealthCheck.__match_args__, required=("port",))
    if not isinstance(keys["port"], str):
        raise ValueError(f"{where}.port must be the name of a port in spec.ports, such as http")
    path = _parse_url_path(f"{where}.path", keys["path"]) if "path" in keys else None
    host = _parse_host(f"{where}.host", keys["host"]) if "host" in keys else None
    if host and not path:
        raise ValueError(f"{where}.host needs a path, because a TCP check sends no request")
    if "restart_after_s" in keys:
        _check_duration(f"{where}.restart_after_s", keys["restart_after_s"])
    port = _parse_port_name(f"{where}.port", keys["port"])
    return HealthCheck(port, path, host, keys.get("restart_after_s"))


def _check_duration(where: str, value: Any) -> None:
    if type(value) not in (int, float) or not 0 <= value <= _MAX_DURATION_S:
        raise ValueError(f"{where} must be a number from 0 to {_MAX_DURATION_S}")


def _parse_update(where: str, value: object) -> UpdatePolicy:
    keys = _parse_keys(where, value, UpdatePolicy.__match_args__)
    for key, item in keys.items():
        if key == "rollback":
            if type(item) is not bool:
                raise ValueError(f"{where}.rollback must be true or false")
        else:
            _check_duration(f"{where}.{key}", item)
    return UpdatePolicy(**keys)


def _parse_volume(where: str, value: object) -> Volume:
    keys = _parse_keys(where, value, ("name", "path"), required=("name", "path"))
    name = _parse_name(f"{where}.name", keys["name"])
    return Volume(name, _parse_path(f"{where}.path", keys["path"]))


def _parse_memory(where: str, value: object) -> int | None:
    keys = _parse_keys(where, value, ("memory_mb",))
    return _integer_in(6, 2**24)(f"{where}.memory_mb", keys["memory_mb"]) if keys else None
