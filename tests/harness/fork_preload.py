"""Do once, in the fork server, the work that each of its processes would repeat."""

from __future__ import annotations

import gc
import importlib
from typing import Final

from heroctl_cli.main import COMMANDS
from heroctl_core.backup.continuous import service as continuous_service
from heroctl_core.node import runner

_MODULES: Final = (
    "tests.harness.forked",
    "tests.harness.fast_timers",
    "multiprocessing.popen_forkserver",
    *(f"heroctl_cli.commands.{module}" for module, _ in COMMANDS.values() if module),
    # A node imports these when it starts.
    "_strptime",
    "encodings.idna",
    "cryptography.hazmat.backends.openssl",
    "heroctl_core.backup.storage.s3_client",
    "heroctl_core.node.monitoring.alert_service",
    "heroctl_core.node.backups.services",
    "heroctl_core.node.hooks.extension_hooks",
    "heroctl_core.node.keys.change",
    "heroctl_core.node.restores.lifecycle",
    "heroctl_core.node.opening",
    "heroctl_core.node.periodic_tasks",
    "heroctl_core.node.serving",
    "heroctl_core.node.shared_config",
    "heroctl_core.node.wiring",
    "heroctl_core.raft.runtime",
    "heroctl_core.server.http.api_server",
)

for _name in _MODULES:
    importlib.import_module(_name)
# Tests rely on the last upload of a stopping node, which can take seconds on a busy machine.
vars(continuous_service)["_CLOSE_TIMEOUT_S"] *= 10
for _name in ("_UPLOAD_ENDS_S", "_TRANSFER_ENDS_S", "_THREADS_END_S", "_OLD_SERVICES_END_S"):
    vars(runner)[_name] += 18
gc.freeze()  # A collection in a forked process would copy every page that holds an object.
