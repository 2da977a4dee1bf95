"""What is recorded, and what each state must then hold.

A scenario prepares a machine, records some commands on it, and returns a `Recording`.

The scenarios cover a first `open` and its writes, compaction, `snapshot save`, backups and
retention in a directory, the offline restore, `--force-bootstrap`, `recover`, `init`, `join`,
`tls`, `acl reset`, the key change and snapshot hooks. Root also runs the commands on the
directories of a service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from heroctl_core.errors import HeroctlError

from ..machine import Machine, create_machine
from ..states import list_states, sample_states, write_tree
from . import backups, embedded, hooks, keys, restores, setup
from .recording import Recording

Scenario = Callable[[Machine], Recording]

# Programs, and commands that do not touch a node's files.
_ONE_USER: Final[dict[str, Scenario]] = {
    "first-open": embedded.record_first_open,
    "compaction": embedded.record_compaction,
    "hooks-save": hooks.record_save,
    "hooks-restore": hooks.record_online_restore,
    "hooks-start": hooks.record_restored_start,
    "hooks-retry": hooks.record_repeated_load,
    "tls": setup.record_tls,
}
# Commands that work on the files of a stopped node.
_OFFLINE: Final[dict[str, Scenario]] = {
    "save": backups.record_save,
    "restore": restores.record_offline_restore,
    "forced-bootstrap": restores.record_forced_bootstrap,
    "recover": restores.record_recover,
    "init": setup.record_init,
    "join": setup.record_join,
    "key-change": keys.record_key_change,
    "key-install": keys.record_key_install,
    "acl-reset": keys.record_acl_reset,
}
# Commands that a running node executes.
_ONLINE: Final[dict[str, Scenario]] = {
    "save-over-a-file": backups.record_save_over_a_file,
    "backups": backups.record_backups,
    "retention": backups.record_retention,
    "running-forced-bootstrap": restores.record_running_forced_bootstrap,
    "key-finish": keys.record_key_finish,
}
# With "sudo", root runs the commands, and the server runs as another user.
_SUDO: Final = "sudo-"
SCENARIOS: Final = {
    **_ONE_USER,
    **_OFFLINE,
    **{_SUDO + name: scenario for name, scenario in (_OFFLINE | _ONLINE).items()},
}


def find_violations(name: str, sample: int | None = None) -> Iterator[str]:
    """Run a scenario, and describe each state that breaks a rule.

    With `sample`, check only the states that lose the most after each report, and that many others.
    """
    with create_machine(has_service=name.startswith(_SUDO)) as machine:
        recording = SCENARIOS[name](machine)
        states = list_states(recording.model)
        chosen = states
        if sample is not None:
            sampled = sample_states(states, sample, seed=name)
            chosen = [each for each in states if each in sampled or recording.is_essential(each)]
        assert any(state.output for state in chosen), "the scenario has reported no success"
        print(f"{name}: checking {len(chosen)} of {len(states)} states")
        for state in chosen:
            write_tree(state.tree, machine.disk)
            try:
                recording.check(state)
            except (AssertionError, HeroctlError) as error:
                yield f"{state.description}\n  printed: {state.output!r}\n  {error!r}"
