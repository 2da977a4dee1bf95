"""The replicated record of what is provably damaged or lost at a destination. No I/O.

An object that could not be read is not damaged, so it never appears here. The progress of uploads
is recorded elsewhere: in `Copy` for snapshots, and in `UploadedChanges` for change segments.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, Literal

from ...base.clock import rfc3339
from ...base.deferred import dataclass
from ...values.value import build_dataclass

# With the longest object names, this many findings and two merged ones fit in a backup record.
FINDINGS_MAX: Final = 20

Finder = Literal["verification", "restore test", "listing"]


@dataclass(frozen=True, slots=True)
class DamageFinding:
    """An object, or a range of objects, that a destination cannot restore.

    Attributes:
        kind: Whether it concerns snapshots or change segments.
        name: The object. If None, no object of this kind in the range can be relied on.
        generation: The generation of the cluster that wrote the object.
        after: The revision that precedes the range. For one snapshot, this is `revision - 1`.
        revision: The last revision of the range.
        found_ms: When it was first found, in Unix milliseconds.
        found_by: What found it.
        is_missing: Whether the object has disappeared. Otherwise its content is wrong.
        lost_until: None while a repair may be possible. Otherwise no intact copy exists, and the
            revisions above `after` and below this one are lost for good at this destination.
        lost_ms: The times between which no state can be restored, if they are known.
    """

    kind: Literal["snapshot", "segment"]
    name: str | None
    generation: int
    after: int
    revision: int
    found_ms: int
    found_by: Finder
    is_missing: bool = False
    lost_until: int | None = None
    lost_ms: tuple[int, int] | None = None

    @property
    def has_lost_revisions(self) -> bool:
        """Whether the finding is beyond repair, and no other object makes up for it."""
        return self.lost_until is not None and self.lost_until > self.after + 1

    def describe(self) -> str:
        """Describe the finding in one sentence for an operator."""
        state = "missing" if self.is_missing else "damaged"
        if self.kind == "snapshot" and self.name is not None:
            text = f"the snapshot of revision {self.revision} is {state}"
        else:
            noun = "snapshots" if self.kind == "snapshot" else "changes"
            text = f"the {noun} from revision {self.after + 1} to {self.revision} are {state}"
        if self.lost_until is None:
            return text
        if not self.has_lost_revisions:
            return f"{text}, but no revision is lost"
        lost = f"revisions {self.after + 1} to {self.lost_until - 1}"
        times = "" if self.lost_ms is None else f" ({' to '.join(map(rfc3339, self.lost_ms))})"
        return f"{text}; {lost}{times} are lost for good at this destination"

    def includes(self, other: DamageFinding) -> bool:
        """Return whether this finding already says that `other` cannot be restored."""
        if self.name is not None:
            return self.name == other.name
        is_same_kind = (self.kind, self.generation) == (other.kind, other.generation)
        return is_same_kind and self.after <= other.after and other.revision <= self.revision


@dataclass(frozen=True, slots=True)
class Damage:
    """The findings at one destination, in order of generation and revision."""

    findings: tuple[DamageFinding, ...] = ()

    def add(self, found: Iterable[DamageFinding]) -> Damage:
        """Return the record with new findings. One that is already known stays as it is.

        Beyond FINDINGS_MAX, the oldest findings are merged into ranges, so none is forgotten.
        """
        findings = list(self.findings)
        for finding in found:
            if not self._includes(finding):
                findings.append(finding)
        findings.sort(key=lambda finding: (finding.generation, finding.revision))
        oldest = findings[:-FINDINGS_MAX]
        newest = findings[-FINDINGS_MAX:]
        kinds = dict.fromkeys(finding.kind for finding in oldest)
        merged = (_merge([old for old in oldest if old.kind == kind]) for kind in kinds)
        return Damage((*merged, *newest))

    def _includes(self, finding: DamageFinding) -> bool:
        """Check whether one finding includes `finding`, or several adjacent ranges do.

        Self-repair reports a gap in parts, between snapshots, and `backup verify` as a whole. As a
        new finding, the whole would raise the alert again after the parts have been answered.
        """
        rest = finding
        for known in sorted(self.findings, key=lambda each: each.after):
            if known.includes(rest):
                return True
            if known.includes(replace(rest, revision=rest.after + 1)):
                rest = replace(rest, after=known.revision)
        return False

    def remove(self, is_over: Callable[[DamageFinding], bool]) -> Damage:
        """Return the record without the findings that were repaired, disproved or have expired."""
        return Damage(tuple(finding for finding in self.findings if not is_over(finding)))


def _merge(findings: list[DamageFinding]) -> DamageFinding:
    """Return one finding whose range includes all of `findings`, which are of one kind."""
    if len(findings) == 1:
        return findings[0]
    lost_until = [finding.lost_until for finding in findings if finding.lost_until is not None]
    return replace(
        findings[-1],
        name=None,
        after=min(finding.after for finding in findings),
        revision=max(finding.revision for finding in findings),
        lost_ms=None,
        found_ms=max(finding.found_ms for finding in findings),
        lost_until=max(lost_until) if len(lost_until) == len(findings) else None,
    )


def parse_damage(record: Mapping[str, Any]) -> Damage:
    """Parse a stored damage record. Raise KeyError, TypeError or ValueError if it is malformed."""
    return Damage(tuple(map(parse_finding, record["findings"])))


def parse_finding(record: Mapping[str, Any]) -> DamageFinding:
    """Parse one finding. Raise KeyError, TypeError or ValueError if it is malformed."""
    lost_ms = record.get("lost_ms")
    return build_dataclass(DamageFinding, {**record, "lost_ms": lost_ms and tuple(lost_ms)})
