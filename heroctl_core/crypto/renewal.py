"""Advice for renewing a certificate or a CA. This module does not load the X.509 library."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ..base.clock import rfc3339
from ..base.deferred import dataclass
from ..base.formatting import shell_quote

_CA_GUIDE: Final = "docs/how-to/tls.md, Replacing the CA"


@dataclass(frozen=True, slots=True)
class Renewal:
    """What an operator does about a certificate file that expires."""

    advice: str
    commands: tuple[str, ...] = ()

    @property
    def hint(self) -> str:
        """The advice and its commands on one line."""
        return f"{self.advice}: {'; '.join(self.commands)}" if self.commands else self.advice


REMOVE_OLD_CA: Final = Renewal(
    f"once no node has a certificate from the old CA, remove it from that file (see {_CA_GUIDE})"
)


def plan_certificate_renewal(node: str, hosts: Sequence[str], expires_s: float) -> Renewal:
    """Return the steps that renew a node's certificate for the same `hosts`."""
    out = Path(f"renewed-{_format_date(expires_s)}")
    return Renewal(
        "each node reports only its own certificate, so check the other nodes too; "
        "in the CA's directory, issue a new certificate, then move its two files over the node's "
        "tls.cert_file and tls.key_file",
        (f"{_format_issue_command(node, hosts)} --out {shell_quote(out)}",),
    )


def plan_ca_replacement(cluster: str, node: str, hosts: Sequence[str], expires_s: float) -> Renewal:
    """Return the steps that replace a CA. Every node names the same new directory."""
    directory = shell_quote(f"ca-{_format_date(expires_s)}")
    return Renewal(
        "create one new CA and add it to the CA file of every node and client; then issue and "
        f"install each node's certificate, and remove the old CA (see {_CA_GUIDE})",
        (
            f"heroctl tls init --cluster {shell_quote(cluster)} --out {directory}",
            f"{_format_issue_command(node, hosts)} --ca {directory}",
        ),
    )


def suggest_new_certificate(node: str) -> str:
    """Return the hint for a node's unusable certificate, whose hosts are not known."""
    command = _format_issue_command(node, ["HOST"])
    return f"issue a new certificate in the CA's directory, and install it: {command} --out DIR"


def _format_issue_command(node: str, hosts: Sequence[str]) -> str:
    addresses = (f"--address {shell_quote(host)}" for host in hosts)
    return " ".join([f"heroctl tls issue --node {shell_quote(node)}", *addresses])


def _format_date(time_s: float) -> str:
    """Return a date for a directory name, because `heroctl tls` never overwrites files."""
    return rfc3339(int(time_s * 1000)).partition("T")[0]
