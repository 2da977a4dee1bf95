"""The stages of a key change, what a node caches of them, and the guard against retired keys."""

from __future__ import annotations

from itertools import combinations
from pathlib import Path

import pytest

from heroctl_core.crypto.key_state import KeyStage, KeyState
from heroctl_core.crypto.keys import BackupKey, combine_keys
from heroctl_core.errors import WrongKey
from heroctl_core.node.keys.cache import choose_offline_backup_key, load_key_state, write_key_cache
from heroctl_core.node.keys.loading import NodeKeys

OLD = BackupKey(b"o" * 32)
NEW = BackupKey(b"n" * 32)
KIT = combine_keys(NEW, [OLD])
CHAIN = [NEW.key_id, OLD.key_id]
INSTALLED = KeyState(OLD.key_id)
IN_USE = INSTALLED.with_next_stage(CHAIN)
RETIRED = IN_USE.with_next_stage(CHAIN)
DONE = RETIRED.with_next_stage(CHAIN)
STATES = (INSTALLED, IN_USE, RETIRED, DONE)


def test_peers_switch_before_the_api() -> None:
    assert [state.get_stage(NEW.key_id) for state in STATES] == list(KeyStage)
    assert [state.api or state.presented for state in STATES] == [*[OLD.key_id] * 3, NEW.key_id]


def test_node_never_returns_to_an_earlier_stage() -> None:
    for earlier, later in combinations(STATES, 2):
        assert earlier.merge(later, CHAIN) == later.merge(earlier, CHAIN) == later


def test_adopted_key_leaves_the_api_and_the_stage_to_the_record() -> None:
    adopted = INSTALLED.with_presented(NEW.key_id)
    assert (adopted.api, adopted.also_accepted) == (OLD.key_id, "")
    assert adopted.merge(IN_USE, CHAIN) == IN_USE
    assert KeyState(NEW.key_id, is_tentative=True).merge(RETIRED, CHAIN) == RETIRED


def test_second_change_keeps_the_ca_that_clients_still_trust() -> None:
    assert RETIRED.with_next_stage(["third", *CHAIN]).api == OLD.key_id


@pytest.mark.parametrize(("record", "key"), [(None, OLD), (INSTALLED, OLD), (IN_USE, NEW)])
def test_backups_follow_the_record_without_delay(record: KeyState | None, key: BackupKey) -> None:
    keys = NodeKeys([KIT], KIT)
    keys.state = INSTALLED
    keys.read_record = lambda: record
    assert keys.list_wrappers() == [key]


def test_retired_key_encrypts_nothing_wherever_it_is_listed() -> None:
    record = INSTALLED.with_backup_key(NEW.key_id, [OLD.key_id])
    misordered = NodeKeys([OLD, NEW], OLD)
    outdated = NodeKeys([OLD], OLD)
    misordered.read_record = outdated.read_record = lambda: record
    assert misordered.list_wrappers() == [NEW]
    with pytest.raises(WrongKey, match=f"need the cluster's current key {NEW.key_id}"):
        outdated.list_wrappers()


def test_node_without_the_current_key_does_not_encrypt_with_its_own() -> None:
    """The recovery kit could not open such a backup."""
    unrelated = BackupKey(b"u" * 32)
    keys = NodeKeys([unrelated], OLD)
    keys.read_record = lambda: INSTALLED.with_backup_key(NEW.key_id, [])
    with pytest.raises(WrongKey, match=f"need the cluster's current key {NEW.key_id}"):
        keys.list_wrappers()


def test_offline_commands_use_the_current_key(tmp_path: Path) -> None:
    write_key_cache(tmp_path, INSTALLED)
    assert choose_offline_backup_key(tmp_path, [KIT]) == [OLD]
    write_key_cache(tmp_path, IN_USE)
    assert choose_offline_backup_key(tmp_path, [KIT]) == [NEW]
    with pytest.raises(WrongKey, match="is retired"):
        choose_offline_backup_key(tmp_path, [OLD])


@pytest.mark.parametrize("chain", [[OLD.key_id], ["rival", OLD.key_id]])
def test_node_refuses_to_start_with_an_old_or_rival_kit(tmp_path: Path, chain: list[str]) -> None:
    write_key_cache(tmp_path, IN_USE)
    with pytest.raises(WrongKey, match=f"uses key {NEW.key_id}, but .* {chain[0]}"):
        load_key_state(tmp_path, chain, is_backup_key=True)


def test_single_other_key_is_a_manual_change(tmp_path: Path) -> None:
    write_key_cache(tmp_path, DONE)
    state = load_key_state(tmp_path, ["third"], is_backup_key=True)
    assert (state.presented, state.retired) == ("third", (OLD.key_id,))
