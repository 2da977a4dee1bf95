"""Read the state of an aging site without changing it."""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Collection
from pathlib import Path

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.orchestration import Inventory
from heroctl_core.responses.backups import BackupStatusJson, RestoreTestJson

from .bounds import Gauge, Sample
from .checks import DESTINATION, check_log
from .clients import SiteClients
from .processes import measure_process
from .site import AgingSite, SoakFailure


class ClusterObserver:
    """The source of the facts about the nodes, whether they are servers or embedded."""

    def __init__(self, site: AgingSite) -> None:
        self._site = site
        self._log_files = {name: node.log_file for name, node in site.nodes.items()}
        self._log_offsets = Counter[str]()

    def connect(self) -> Client:
        """Return a client of a running node."""
        return next(node for node in self._site.machines if node.is_running).client()

    def read_backups(self) -> BackupStatusJson:
        """Return the cluster's records of its snapshots and retention passes."""
        with self.connect() as client:
            return TypedApi(client).get_backup_status()

    def list_restore_tests(self) -> list[RestoreTestJson]:
        """Return the cluster's records of its restore tests."""
        with self.connect() as client:
            return TypedApi(client).list_backup_tests()["items"]

    def read_lag_s(self) -> float:
        """Return the age of the oldest change that the bucket lacks, or infinity if unknown."""
        for status in self._site.read_statuses():
            if status["role"] == "leader" and (lag := status["exposure"]):
                return lag["destinations"][DESTINATION]["lacks_s"]
        return math.inf

    def read_alerts(self) -> dict[str, str]:
        """Return the text of the alerts that are active on any node, by name."""
        statuses = self._site.read_statuses()
        return {alert["name"]: alert["text"] for status in statuses for alert in status["alerts"]}

    def list_warnings(self) -> list[str]:
        """Describe what, apart from alerts, would need an operator if it lasted."""
        problems = []
        for status in self._site.read_statuses():
            if not status["is_ready"] or status["is_paused"]:
                problems.append(f"{status['node']} is paused or not ready")
            problems += [f"{status['node']} warns: {text}" for text in status["warnings"]]
        # A leader that is elected during a restore test starts a second one.
        for node in self._site.machines:
            if node.is_running and any(node.data_dir.glob("spool/restore-test-*")):
                problems.append(f"{node.name} has the files of an unfinished restore test")
        with self.connect() as client:
            unheld = [task.name for task in client.tasks.list() if task.process is None]
        return problems + [f"no process serves the task {name}" for name in unheld]

    def take_log_lines(self) -> dict[str, list[str]]:
        """Return the complete lines that each process has logged since the previous call."""
        lines = {}
        for name, path in self._log_files.items():
            with path.open("rb") as file:
                file.seek(self._log_offsets[name])
                complete = [line for line in file if line.endswith(b"\n")]
            self._log_offsets[name] += sum(map(len, complete))
            lines[name] = [line.decode().rstrip() for line in complete]
        return lines

    def check_logs(self, explained_alerts: Collection[str]) -> None:
        """Raise SoakFailure if the new lines of any log show a crash or another alert."""
        problems = []
        for process, lines in self.take_log_lines().items():
            problems += check_log(process, lines, explained_alerts)
        if problems:
            raise SoakFailure(*problems)


class SiteObserver(ClusterObserver):
    """The source of the facts about servers, their agent and their client."""

    def __init__(self, site: AgingSite, clients: SiteClients) -> None:
        super().__init__(site)
        self._clients = clients
        self._log_files |= clients.log_files

    def list_written_days(self) -> list[object]:
        """Return the day numbers that the application has written."""
        with self.connect() as client:
            return [setting.value for setting in client.settings.list("app/days/")]

    def has_agent_reported(self) -> bool:
        """Check whether the agent has reported since the last restore."""
        with self.connect() as client:
            return not Inventory(client).list_unreported()

    def list_warnings(self) -> list[str]:
        problems = self._clients.list_exited() + super().list_warnings()
        with self.connect() as client:
            job = client.jobs.get("web")
        report = job.status or {}
        is_current = (job.status_revision or 0) > job.revision
        if not is_current or report["state"] != "stable" or report["running"] != report["desired"]:
            problems.append(f"the job's latest version is not stable: {report}")
        return problems

    def take_sample(self) -> Sample:
        """Measure every gauge. Requests count since the previous call."""
        site = self._site
        nodes = [measure_process(node.process.pid) for node in site.machines if node.process]
        agent = measure_process(self._clients.processes["agent"].pid)
        client = measure_process(self._clients.processes["client"].pid)
        files = [_count_files_by_kind(node.data_dir) for node in site.machines]
        return {
            Gauge.NODE_MEMORY: _to_mb(max(node.memory_bytes for node in nodes)),
            Gauge.NODE_THREADS: max(node.threads for node in nodes),
            Gauge.NODE_DESCRIPTORS: max(node.descriptors for node in nodes),
            Gauge.NODE_REPORTS: max(counts["report"] for counts in files),
            Gauge.NODE_FILES: max(counts["other"] for counts in files),
            Gauge.AGENT_MEMORY: _to_mb(agent.memory_bytes),
            Gauge.AGENT_THREADS: agent.threads,
            Gauge.AGENT_DESCRIPTORS: agent.descriptors,
            Gauge.AGENT_FILES: _count_files_by_kind(site.directory / "agent").total(),
            Gauge.CLIENT_MEMORY: _to_mb(client.memory_bytes),
            Gauge.CLIENT_THREADS: client.threads,
            Gauge.CLIENT_DESCRIPTORS: client.descriptors,
            Gauge.LOCAL_SNAPSHOTS: sum(counts["snapshot"] for counts in files),
            Gauge.OBJECTS: len(site.bucket.list_sizes()),
            Gauge.REQUESTS: site.bucket.take_usage().requests.total(),
        }


def _count_files_by_kind(directory: Path) -> Counter[str]:
    counts = Counter[str]()
    for parent, directories, files in os.walk(directory):
        kind = "report" if parent.endswith("/restore-tests") else "other"
        counts.update("snapshot" if ".tar.gz" in name else kind for name in directories + files)
    return counts


def _to_mb(size_bytes: int) -> float:
    return round(size_bytes / 1e6, 1)
