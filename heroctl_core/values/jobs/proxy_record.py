"""The record in which a registered ingress writer says what its proxy has loaded."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from ...base.redaction import redact_excerpt
from .setting_prefixes import PROXIES_PREFIX as PROXIES_PREFIX

_ERROR_CHARACTERS: Final = 400


@dataclass(frozen=True, slots=True)
class RouteFailure:
    """Why a proxy does not serve a route as declared.

    Attributes:
        job: The job of the route.
        message: The reason.
        is_unconfirmed: Whether the proxy may still use replicas that the job has withdrawn.
        machines: The machines whose replicas the proxy cannot reach.
    """

    job: str
    message: str
    is_unconfirmed: bool = False
    machines: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ProxyRecord:
    """The value of a proxy's setting.

    Attributes:
        revision: The cluster revision that was read before the loaded file was built, or 0.
        error: Why the proxy loads no file at all, or None. `revision` does not advance meanwhile.
        routes: The routes that are not served as declared, by name.
        jobs: The jobs to which the loaded file sends traffic.
    """

    revision: int = 0
    error: str | None = None
    routes: Mapping[str, RouteFailure] = field(default_factory=dict)
    jobs: tuple[str, ...] = ()

    def confirms(self, job: str, revision: int, machine: str | None = None) -> bool:
        """Return whether the proxy's upstreams for `job` reflect all reports up to `revision`.

        With `machine`, only the replicas that this machine offers are considered.
        """
        return revision <= self.revision and not any(
            failure.job == job and failure.is_unconfirmed and machine in (None, *failure.machines)
            for failure in self.routes.values()
        )

    def find_route_error(self, job: str) -> str | None:
        """Describe the first route of `job` that is not served as declared, or return None."""
        for name, failure in sorted(self.routes.items()):
            if failure.job == job:
                return _sanitize(f"route {name}: {failure.message}")
        return None

    def to_json(self) -> dict[str, Any]:
        """Return the value of the setting."""
        return asdict(self)

    @classmethod
    def from_json(cls, document: object) -> ProxyRecord:
        """Parse the value of a setting. A malformed one confirms nothing."""
        match document:
            case {"revision": int(revision), "error": str() | None as error, "routes": dict(items)}:
                routes = {name: f for name, item in items.items() if (f := _parse_failure(item))}
                if len(routes) == len(items):
                    jobs = _parse_names(document, "jobs")
                    return cls(revision, error and _sanitize(error), routes, jobs)
        return cls(error="its record is malformed")


def _parse_failure(document: object) -> RouteFailure | None:
    match document:
        case {"job": str(job), "message": str(message), "is_unconfirmed": bool(is_unconfirmed)}:
            machines = _parse_names(document, "machines")
            return RouteFailure(job, _sanitize(message), is_unconfirmed, machines)
    return None


def _parse_names(document: object, key: str) -> tuple[str, ...]:
    names = document.get(key) if isinstance(document, Mapping) else None
    return tuple(map(str, names)) if isinstance(names, list | tuple) else ()


def _sanitize(text: str) -> str:
    """Shorten a message, and remove the characters that could control a terminal."""
    shortened = redact_excerpt(text)[:_ERROR_CHARACTERS]
    return "".join(char if char.isprintable() else " " for char in shortened)
