"""A reader's request for the output of one replica, which reaches the agent as a setting."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, ClassVar, Final

from ... import limits
from ...base.deferred import dataclass
from .setting_prefixes import RUNNING_PREFIX

OUTPUT_REQUESTS_PREFIX: Final = RUNNING_PREFIX + "{machine}/_logs-"  # followed by the id


@dataclass(frozen=True, slots=True)
class OutputRequest:
    """A request for output. It never contains any.

    Attributes:
        machine: The machine that must answer.
        id: A random id that the reader chooses.
        version: A digest, `current` or `previous`. With `masked:` before a digest, the agent
            replaces the version's secrets in the output.
        follow: Whether to continue with new output for as long as the job is on the machine.
        tail_bytes: How much of the existing output to send at most.
        session: The session of the machine's agent, so that a clone does not answer.
    """

    # Unlike a separate field, a prefix cannot be ignored by an agent that would send the secrets.
    _MASKED_PREFIX: ClassVar = "masked:"

    job: str
    machine: str
    id: str
    version: str = "current"
    follow: bool = False
    tail_bytes: int = limits.OUTPUT_BYTES
    session: str = ""

    @property
    def setting(self) -> str:
        """The name of the request's setting."""
        return OUTPUT_REQUESTS_PREFIX.format(machine=self.machine) + self.id

    def to_json(self) -> dict[str, Any]:
        """Return the value of the request's setting."""
        return asdict(self)

    @classmethod
    def from_json(cls, document: object) -> OutputRequest | None:
        """Parse the value of a setting, or return None if it is malformed."""
        expected = cls("", "", "").to_json()
        if isinstance(document, dict) and all(
            type(document.get(key)) is type(value) for key, value in expected.items()
        ):
            return cls(**{key: document[key] for key in expected})
        return None
