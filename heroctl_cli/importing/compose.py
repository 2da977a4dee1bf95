"""Convert a Compose file to jobs, leaving out each service that cannot run as it is written."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from heroctl_core.errors import Invalid

from .compose_service import MERGE_FILES, RUNS_ONCE, ServiceConverter, UnsupportedService
from .compose_variables import ComposeVariables, UnresolvedVariable
from .conversion import Conversion, MalformedInput, require_mapping


def convert_compose(
    documents: Sequence[Any],
    conversion: Conversion,
    machine: str | None,
    variables: ComposeVariables,
    file: Path,
) -> None:
    """Add a job for each service that can run as one, or raise MalformedInput."""
    if len(documents) != 1:
        raise MalformedInput("a Compose file must have exactly one document")
    (project,) = documents
    variables.set_project_name(str(project.get("name") or file.parent.resolve().name))
    services = {
        name: require_mapping(service, f"service {name}")
        for name, service in require_mapping(project["services"], "services").items()
    }
    converters = {
        name: ServiceConverter(name, service, conversion.prefix, variables, file.parent)
        for name, service in services.items()
    }
    reasons = _find_ordered_services(services)
    for name, converter in converters.items():
        try:
            converter.convert(machine)
        except (UnsupportedService, UnresolvedVariable, Invalid) as error:
            reasons.setdefault(name, str(error))
    reasons = _find_volume_conflicts(project, converters) | reasons
    imported = {name: each for name, each in converters.items() if name not in reasons}
    for converter in imported.values():
        conversion.documents += converter.conversion.documents
    _summarize(conversion, imported, {name: reasons[name] for name in services if name in reasons})
    for subject in ["include"] * ("include" in project) + _find_override_files(file):
        conversion.omit(subject, MERGE_FILES)
    if variables.used and imported:
        names = ", ".join(sorted(variables.used))
        conversion.warnings.append(f"taken from the environment or .env: {names}")


def _find_override_files(file: Path) -> list[str]:
    """Return the names of the files that `docker compose up` would merge into this one."""
    if file.stem not in ("compose", "docker-compose"):
        return []
    return sorted(path.name for path in file.parent.glob("*compose.override.y*ml"))


def _find_ordered_services(services: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    """Return a reason for each service that another one awaits, and for those that wait."""
    reasons = {}
    for name, service in services.items():
        dependencies = service.get("depends_on")
        for other, options in dependencies.items() if isinstance(dependencies, dict) else ():
            condition = require_mapping(options, f"service {name}: depends_on").get("condition")
            if condition == "service_completed_successfully":
                reasons[other] = RUNS_ONCE
                reasons.setdefault(name, f"it must wait for {other} to complete")
    return reasons


def _find_volume_conflicts(
    project: Mapping[str, Any], converters: Mapping[str, ServiceConverter]
) -> dict[str, str]:
    """Return a reason for each service whose named volume is more than its own empty directory."""
    definitions = require_mapping(project.get("volumes"), "volumes")
    users = defaultdict(list)
    for name, converter in converters.items():
        for volume in converter.volume_names:
            users[volume].append(name)
    reasons: dict[str, str] = {}
    for volume, names in users.items():
        options = require_mapping(definitions.get(volume), f"volume {volume}")
        is_external = str(options.get("external", "false")).lower() != "false"
        if is_external or options.get("driver_opts") or options.get("driver", "local") != "local":
            reasons |= dict.fromkeys(
                names, f"a job cannot use the existing data of volume {volume}"
            )
        elif len(names) > 1:
            reasons |= dict.fromkeys(names, f"jobs cannot share the volume {volume}")
    return reasons


def _summarize(
    conversion: Conversion, imported: Mapping[str, ServiceConverter], reasons: Mapping[str, str]
) -> None:
    """Report each reason and each difference once, with the services to which it applies."""
    left_out = defaultdict(list)
    notes = defaultdict(list)
    for name, reason in reasons.items():
        left_out[reason].append(name)
    for name, converter in imported.items():
        for note in converter.notes:
            notes[note].append(name)
    conversion.summary = f"imported {len(imported)} of {len(imported) + len(reasons)} services"
    conversion.summary += f": {', '.join(imported)}" if imported else ""
    for reason, names in left_out.items():
        conversion.omit(_name_services(names), reason)
    conversion.warnings += (f"{_name_services(names)}: {note}" for note, names in notes.items())
    if ignored := sorted({key for each in imported.values() for key in each.ignored_keys}):
        conversion.warnings.append(f"keys without effect on a job: {', '.join(ignored)}")
    if imported and len(imported) + len(reasons) > 1:
        conversion.warnings.append("jobs cannot reach each other by their service names")


def _name_services(names: Sequence[str]) -> str:
    return f"service{'s' * (len(names) > 1)} {', '.join(names)}"
