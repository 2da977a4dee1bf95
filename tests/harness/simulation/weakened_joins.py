"""The rules for joining with `cluster.recover`, each with a weaker one to put in its place."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Any, Final
from unittest.mock import patch

from heroctl_core.raft.consensus.leadership import Leadership
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.generations import rules
from heroctl_core.raft.generations.rules import GenerationStep, JoinProgress, RuleInputs, StepKind
from heroctl_core.raft.members.missing import MissingMembers
from heroctl_core.raft.network.handshake import Hello

_is_join_final: Final = rules.is_join_final
_list_hosts_without_quorum: Final = rules.list_hosts_without_quorum
_decide_whether_to_abandon_join: Final = rules._decide_whether_to_abandon_join
_on_become_leader: Final = Leadership.on_become_leader
_update_missing_members: Final = MissingMembers.update


def _ignore_progress(**fields: bool) -> Callable[[JoinProgress], bool]:
    return lambda join: _is_join_final(replace(join, **fields))


def _treat_founders_as_others(situation: RuleInputs) -> list[Hello]:
    local = replace(situation.local, member_id="")
    return _list_hosts_without_quorum(replace(situation, local=local))


def _decide_without_requery(situation: RuleInputs) -> GenerationStep:
    step = _decide_whether_to_abandon_join(situation)
    return rules.WAIT if step.kind is StepKind.REQUERY else step


def _trust_old_hellos(situation: RuleInputs) -> GenerationStep:
    observations = tuple(replace(seen, age_s=0.0) for seen in situation.observations)
    return _decide_whether_to_abandon_join(replace(situation, observations=observations))


def _forget_silence(leadership: Leadership) -> None:
    leadership._missing_members = MissingMembers(leadership._node.timing)
    _on_become_leader(leadership)


def _ignore_contacts(
    missing: MissingMembers,
    followers: Iterable[str],
    _last_contact_s: object,
    term: int,
    now_s: float,
) -> frozenset[str]:
    return _update_missing_members(missing, followers, {}, term, now_s)


_JOIN_ANY_CLUSTER: Final[dict[str, Any]] = {"list_hosts_without_quorum": lambda _: []}
_NEVER_ABANDON: Final[dict[str, Any]] = {"_decide_whether_to_abandon_join": lambda _: rules.WAIT}

JOINS_WITHOUT: Final[dict[str, tuple[object, dict[str, Any]]]] = {
    "join-rules": (rules, _JOIN_ANY_CLUSTER | _NEVER_ABANDON),  # This is release 0.9.0.
    "join-quorum": (rules, _JOIN_ANY_CLUSTER),
    "join-abandon": (rules, _NEVER_ABANDON),
    "join-founders": (rules, {"list_hosts_without_quorum": _treat_founders_as_others}),
    "join-entries": (rules, {"is_join_final": _ignore_progress(has_entries=False)}),
    "join-votes": (rules, {"is_join_final": _ignore_progress(is_member=False, has_voted=False)}),
    "join-requery": (rules, {"_decide_whether_to_abandon_join": _decide_without_requery}),
    "join-hello-age": (rules, {"_decide_whether_to_abandon_join": _trust_old_hellos}),
    "join-elections": (Leadership, {"on_become_leader": _forget_silence}),
    "join-contacts": (MissingMembers, {"update": _ignore_contacts}),
    "join-disk-order": (
        DataDirectory,
        {"discard_empty_generation": DataDirectory.quarantine_generation},
    ),
}


def remove_join_rule(name: str | None) -> AbstractContextManager[object]:
    """Return a context in which the named rule does not apply. None removes nothing."""
    if name is None:
        return nullcontext()
    target, replacements = JOINS_WITHOUT[name]
    context: AbstractContextManager[object] = patch.multiple(target, **replacements)
    return context
