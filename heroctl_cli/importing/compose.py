"""Convert the services of a Compose file to jobs that HeroCtl runs."""

from __future__ import annotations

import math
import re
import shlex
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from heroctl_core.errors import Invalid
from heroctl_core.limits import KIB, MIB
from heroctl_core.toolkit.jobs import parse_job_spec
from heroctl_core.toolkit.text import redact

from .conversion import Conversion, MalformedInput, require_list, require_mapping, require_text

_SERVICE_KEYS: Final = (
    "image",
    "command",
    "environment",
    "ports",
    "volumes",
    "deploy",
    "mem_limit",
)
_VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SECRET_VARIABLE: Final = re.compile(
    r"(?i)PASS|PWD|SECRET|TOKEN|KEY|CREDENTIAL|SALT|DSN|AUTH(?!OR)"
)
# This matches `Password=...`, an option such as `--requirepass`, and `user:password@host`.
_CREDENTIAL: Final = re.compile(
    r"(?i)(?:pass|password|pwd|secret|token|key)=|^--[\w.-]*(?:pass|password|secret|token)$"
    r"|^[\w.-]+:[^/\s]+@"
)
_INTERPOLATION: Final = re.compile(r"\$[{A-Za-z_]")
_PORT: Final = re.compile(r"(?:0\.0\.0\.0:)?(?:([0-9]{1,5}):)?([0-9]{1,5})(?:/tcp)?")
_NAMED_VOLUME: Final = re.compile(r"([A-Za-z0-9][\w.-]+):(/[^:$]+?)/?(?::rw)?")
_MEMORY: Final = re.compile(r"([0-9]{1,15}(?:\.[0-9]+)?) ?([kmg]?)i?b?", re.IGNORECASE)
_UNIT_BYTES: Final = {"": 1, "k": KIB, "m": MIB, "g": KIB * MIB}


class _UnsupportedService(Exception):
    """A job would not run the same program on the same data, or not at the same times."""


def convert_compose(documents: Sequence[Any], conversion: Conversion, machine: str | None) -> None:
    """Add a job for each service that can run as one, or raise MalformedInput."""
    if len(documents) != 1:
        raise MalformedInput("a Compose file must have exactly one document")
    (project,) = documents
    conversion.omit_other_keys("the file", project, ("services", "version", "volumes"))
    for name, volume in require_mapping(project.get("volumes"), "volumes").items():
        subject = f"volume {name}"
        conversion.omit_other_keys(subject, require_mapping(volume, subject), ())
    services = require_mapping(project["services"], "services")
    for name, service in services.items():
        subject = f"service {name}"
        partial = Conversion(conversion.prefix)
        try:
            _ServiceConverter(name, require_mapping(service, subject), partial).convert(machine)
        except (_UnsupportedService, Invalid) as error:
            conversion.omit(f"the whole {subject}", str(error))
        else:
            conversion.documents += partial.documents
            conversion.omitted += partial.omitted
            conversion.warnings += partial.warnings
    if len(services) > 1 and conversion.documents:
        conversion.warnings.append("jobs cannot reach each other by their service names")


class _ServiceConverter:
    """Build the job and the secrets of one service."""

    def __init__(self, name: str, service: dict[str, Any], conversion: Conversion) -> None:
        self._name, self._service, self._conversion = name, service, conversion
        self._subject = f"service {name}"
        self._job = conversion.prefix.replace("/", "-") + name
        self._spec: dict[str, Any] = {"run_by": "heroctl"}

    def convert(self, machine: str | None) -> None:
        """Add the documents, or raise _UnsupportedService or Invalid."""
        self._convert_program()
        self._convert_environment()
        self._convert_ports()
        self._convert_volumes(machine)
        self._convert_deployment(machine)
        self._conversion.omit_other_keys(self._subject, self._service, _SERVICE_KEYS)
        parse_job_spec(self._job, self._spec)
        self._conversion.documents.append({"kind": "job", "name": self._job, "spec": self._spec})

    def _convert_program(self) -> None:
        image = require_text(self._service.get("image"), f"{self._subject}: image")
        if not image:
            raise _UnsupportedService("it has no image, and HeroCtl does not build images")
        if self._service.get("entrypoint") is not None:
            raise _UnsupportedService("a job cannot replace the entrypoint of its image")
        if self._service.get("profiles"):
            raise _UnsupportedService("Compose starts it only for one of its profiles")
        command, subject = self._service.get("command"), f"{self._subject}: command"
        if isinstance(command, str):
            try:
                command = shlex.split(command)
            except ValueError:
                raise MalformedInput(f"{subject} has a quote that is never closed") from None
        words = [require_text(word, subject) for word in require_list(command, subject)]
        if any(map(_has_interpolation, [image, *words])):
            raise _UnsupportedService("its image or command uses a variable, which is not expanded")
        self._spec["image"] = image if "build" in self._service else _add_default_registry(image)
        if any(map(_has_credential, words)):
            warning = "its command may contain a password, which is stored unencrypted in the job"
            self._conversion.warnings.append(f"{self._subject}: {warning}")
        if words:
            self._spec["command"] = [word.replace("$$", "$") for word in words]
        elif command is not None:
            self._omit("the empty command", "the job runs the default command of its image")

    def _convert_environment(self) -> None:
        entries, subject = self._service.get("environment"), f"{self._subject}: environment"
        if isinstance(entries, list):
            parts = [require_text(entry, f"{subject} entry").partition("=") for entry in entries]
            for name, count in Counter(name for name, _, _ in parts).items():
                if count > 1 and _VARIABLE.fullmatch(name):
                    self._omit(f"a value of environment {name}", "a later entry sets it again")
            entries = {name: value if equals else None for name, equals, value in parts}
        for number, (name, value) in enumerate(require_mapping(entries, subject).items(), 1):
            if not _VARIABLE.fullmatch(name):
                # With a mistyped separator, the name would include the value.
                label = name if re.fullmatch(r"[\w.-]+", name) else f"entry {number}"
                self._omit(f"environment {label}", "a job cannot set a variable with this name")
            elif value is None or _has_interpolation(require_text(value, f"{subject} {name}")):
                self._omit(f"environment {name}", "its value comes from the caller's environment")
            elif "\n" in value or "\r" in value:
                self._omit(f"environment {name}", "a job's variable must be a single line")
            else:
                self._add_variable(name, value.replace("$$", "$"))

    def _add_variable(self, name: str, value: str) -> None:
        if _SECRET_VARIABLE.search(name) or _has_credential(value):
            path = f"{self._name}/{name}"
            secret = self._conversion.add_secret(path, value.encode(), jobs=self._job)
            self._spec.setdefault("secrets", {})[name] = secret
        else:
            self._spec.setdefault("env", {})[name] = value

    def _convert_ports(self) -> None:
        for entry in require_list(self._service.get("ports"), f"{self._subject}: ports"):
            if isinstance(entry, dict):
                fields = ("host_ip", "published", "target")
                self._conversion.omit_other_keys(
                    self._subject, entry, (*fields, "protocol"), "ports."
                )
                address = ":".join(str(entry[key]) for key in fields if entry.get(key))
                entry = f"{address}/{entry.get('protocol', 'tcp')}"
            match = _PORT.fullmatch(require_text(entry, f"{self._subject}: a port"))
            if match is None:
                self._omit(f"port {entry}", "only single TCP ports on all addresses are supported")
                continue
            name = f"port_{match[1] or match[2]}"
            if name in self._spec.get("ports", {}):
                self._omit(f"port {entry}", "an earlier entry has the same number")
                continue
            self._spec.setdefault("ports", {})[name] = int(match[2])
            if int(match[1] or 0):
                self._spec.setdefault("host_ports", {})[name] = int(match[1])

    def _convert_volumes(self, machine: str | None) -> None:
        for entry in require_list(self._service.get("volumes"), f"{self._subject}: volumes"):
            if isinstance(entry, dict):
                used = ("type", "source", "target")
                self._conversion.omit_other_keys(self._subject, entry, used, "volumes.")
                source = entry.get("source", "")
                if entry.get("type") != "volume":
                    source = f"{entry.get('type')} {source}"
                entry = f"{source}:{entry.get('target')}"
            match = _NAMED_VOLUME.fullmatch(require_text(entry, f"{self._subject}: a volume"))
            if match is None:
                self._omit(f"volume {entry}", "only writable named volumes are supported")
                continue
            if machine is None:
                raise _UnsupportedService("its volume must stay on one node: add --machine NAME")
            self._spec.setdefault("volumes", []).append({"name": match[1], "path": match[2]})
            warning = f"volume {match[1]} starts empty, and no other job shares it"
            self._conversion.warnings.append(f"{self._subject}: {warning}")

    def _convert_deployment(self, machine: str | None) -> None:
        deploy = self._read_section(self._service, "deploy", ("replicas", "resources"))
        resources = self._read_section(deploy, "deploy.resources", ("limits",))
        limits = self._read_section(resources, "deploy.resources.limits", ("memory",))
        replicas = str(deploy.get("replicas", "1"))
        if not re.fullmatch("[0-9]{1,9}", replicas):
            self._omit("deploy.replicas", "it is not a number")
        elif machine is None or replicas == "0":
            self._spec["replicas"] = int(replicas)
        elif replicas != "1":
            self._omit("deploy.replicas", "a machine runs only one replica")
        if machine is not None and "replicas" not in self._spec:
            self._spec["machines"] = [machine]
        if (memory := limits.get("memory", self._service.get("mem_limit"))) is None:
            return
        if match := _MEMORY.fullmatch(str(memory)):
            size_bytes = float(match[1]) * _UNIT_BYTES[match[2].lower()]
            self._spec["resources"] = {"memory_mb": math.ceil(size_bytes / MIB)}
        else:
            self._omit("the memory limit", "it is not a size such as 512m")

    def _read_section(
        self, parent: dict[str, Any], path: str, used: Sequence[str]
    ) -> dict[str, Any]:
        """Return a nested mapping, and list its keys that are not used."""
        section = require_mapping(parent.get(path.rpartition(".")[2]), f"{self._subject}: {path}")
        self._conversion.omit_other_keys(self._subject, section, used, f"{path}.")
        return section

    def _omit(self, part: str, reason: str) -> None:
        self._conversion.omit(f"{self._subject}: {part}", reason)


def _add_default_registry(image: str) -> str:
    """Spell out the registry that Compose assumes, because Podman has no default."""
    first, slash, _ = image.partition("/")
    if not slash:
        return f"docker.io/library/{image}"
    has_registry = "." in first or ":" in first or first == "localhost"
    return image if has_registry else f"docker.io/{image}"


def _has_credential(text: str) -> bool:
    return _CREDENTIAL.search(text) is not None or redact(text) != text


def _has_interpolation(text: str) -> bool:
    return _INTERPOLATION.search(text.replace("$$", "")) is not None
