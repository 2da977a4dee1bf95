"""A sole node with `recover` answers a write only once a recovery would find it."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import Applied, Client, ControlPlane, SnapshotHooks, TypedExtension
from heroctl_core.backup.continuous import stored_writes
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import (
    Conflict,
    NotApplied,
    OutcomeUnknown,
    PermissionMissing,
    UsageError,
)
from heroctl_core.node.auto_recovery import sign_destination
from heroctl_core.node.restores import lifecycle
from heroctl_core.services.backup_records.collisions import ACCEPT_COMMAND
from heroctl_core.services.rotation import Rotation
from tests.harness.cli.subprocesses import heroctl
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.directory_outages import intercept_directories, refuse_uploads
from tests.harness.sites.recovering_service import RecoveringService, open_service
from tests.harness.stress.disk_loss.operations import EXTENSION, ROWS, Operation

NOT_STORED = "is not in the backup yet"


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RecoveringService]:
    monkeypatch.setattr(sign_destination, "RIVAL_WAIT_S", 0.0)
    with open_service(tmp_path, monkeypatch) as opened:
        yield opened


def open_node(service: RecoveringService, **arguments: object) -> ControlPlane:
    """Open a node with the single destination near, and answer a first write."""
    node = service.open(**{"backup": service.describe_backup("near"), **arguments})
    service.store_first_write(node)
    return node


def test_each_answered_write_is_in_the_backup(service: RecoveringService) -> None:
    node = open_node(service)
    with Client(f"unix:{node.config.socket_path()}") as client:
        for caller in (node, client):
            service.write(caller)
            assert not service.read_latest("near")[1]


def test_refusals_are_answered_without_polling(
    service: RecoveringService, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = open_node(service)
    node.settings.put("a", 1)
    with monkeypatch.context() as patch:
        patch.setattr(stored_writes, "_RECHECK_S", 600)
        for _ in range(20):
            with pytest.raises(Conflict):
                node.within(DEADLINE_S).settings.put("a", 2, expect=0)


def test_no_attempt_confirms_a_write_during_an_outage(service: RecoveringService) -> None:
    node = open_node(service, extensions=[ROWS])
    node.task("invoices", "0 3 1 1 *")(lambda: None)
    wait(node.tasks.list)
    operation = Operation(EXTENSION, "a", 1, is_creation=True, request_id="")
    attempts: list[Callable[[], object]] = [
        lambda: node.settings.put("order", 1, expect=0, request_id="order"),
        lambda: node.settings.put("order", 1, expect=0),
        lambda: ROWS.bind(node).call(operation, request_id="call"),
        lambda: ROWS.bind(node).call(operation),
        lambda: node.within(1).tasks.pause("invoices"),
    ]
    with refuse_uploads("near", is_impatient=True):
        for attempt in attempts * 2:
            with pytest.raises(OutcomeUnknown, match=NOT_STORED):
                attempt()
        wait(lambda: node._wiring.backups.services.continuous.lags[0].problem)
        with pytest.raises(OutcomeUnknown, match="near: connection refused"):
            attempts[0]()
    assert attempts[0]().revision == node.settings.get("order").revision
    service.acknowledged |= {"order", "a"}
    assert not service.read_latest("near")[1]
    with pytest.raises(Conflict):
        attempts[1]()


def test_error_of_a_submit_has_no_request_id_that_applies_it_twice(
    service: RecoveringService,
) -> None:
    """The cluster remembers a token's request under another id than the caller's."""
    node = open_node(service, extensions=[ROWS])
    node.acl.policies.put("all", [{"resource": "*", "name": "*", "actions": ["*"]}])
    actor = node.acl.authenticate(node.acl.tokens.put("app", policies=["all"]).text)
    call = ROWS.bind(node).call_command(Operation(EXTENSION, "a", 1, True, request_id=""))
    with refuse_uploads("near", is_impatient=True):
        commands = (call, node.settings.put_command("a", 1))
        called, put = (node.submit(each, actor).exception(DEADLINE_S) for each in commands)
    assert isinstance(called, OutcomeUnknown) and isinstance(put, OutcomeUnknown)
    assert isinstance(node.submit(call, actor, called.request_id).result(DEADLINE_S), Applied)
    assert put.request_id is None  # As on a member with peers.


def test_repeated_apply_confirms_no_write_during_an_outage(
    service: RecoveringService, tmp_path: Path
) -> None:
    node = open_node(service)
    file = tmp_path / "order.yaml"
    file.write_text("{kind: setting, name: order, value: 1}")
    command = "apply", "-f", file, "--addr", f"unix:{node.config.socket_path()}"
    with refuse_uploads("near", is_impatient=True):
        with pytest.raises(OutcomeUnknown):
            node.settings.put("order", 1)
        refused = heroctl(*command)
    assert refused.returncode and NOT_STORED in refused.stderr
    assert heroctl(*command).stdout == "unchanged: 1 setting\n"
    service.acknowledged.add("order")
    assert not service.read_latest("near")[1]


def test_reads_and_locks_work_during_an_outage(service: RecoveringService) -> None:
    node = open_node(service)
    with refuse_uploads("near", is_impatient=True):
        with pytest.raises(OutcomeUnknown):
            node.settings.put("during", 1)
        with node.lock("report"):
            assert node.settings.get("during").value == 1


def test_option_answers_writes_before_their_upload(service: RecoveringService) -> None:
    backup = service.describe_backup("near")
    backup["continuous"]["writes_wait"] = False
    node = open_node(service, backup=backup)
    name = service.write(node)
    assert service.read_latest("near")[1] == {name}


def test_writes_of_members_do_not_wait(service: RecoveringService) -> None:
    *_, leader = service.open_cluster()
    name = service.write(leader)
    assert service.list_lost() == {name}


def test_one_destination_is_enough_unless_only_the_other_is_offsite(
    service: RecoveringService,
) -> None:
    backup = service.describe_backup()
    backup["storage"][1]["offsite"] = True
    node = open_node(service, backup=backup)
    with refuse_uploads("near"):
        service.write(node)
    assert not service.read_latest("far")[1]
    with refuse_uploads("far", is_impatient=True), pytest.raises(OutcomeUnknown):
        service.write(node)


def test_write_only_destination_confirms_no_write(service: RecoveringService) -> None:
    def deny_reading(storage: DirectoryStorage, _: str) -> None:
        if storage.name == "far":
            raise PermissionMissing("far: access denied")

    with intercept_directories(deny_reading, "list", "get", "read_start", "head"):
        node = service.open()
        wait(lambda: service.write(node))
        interim = node._wiring.backups.services.continuous.interim
        wait(lambda: interim.list_sources() == ["near"])
        with refuse_uploads("far"):
            service.write(node)
        with refuse_uploads("near", is_impatient=True), pytest.raises(OutcomeUnknown):
            service.write(node)


def test_online_restore_succeeds_only_once_it_is_backed_up(
    service: RecoveringService, tmp_path: Path
) -> None:
    node = open_node(service)
    archive = tmp_path / "saved.tar.gz"
    node.snapshot.save(archive)
    name = service.write(node)
    node.snapshot.restore(archive, confirm_cluster="heroctl")
    assert service.read_latest("near")[1] == {name}
    with refuse_uploads("near"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(lifecycle, "_BACKUP_TIMEOUT_S", 0.3)
        with pytest.raises(OutcomeUnknown, match=f"the state is restored, but it {NOT_STORED}"):
            node.snapshot.restore(archive, confirm_cluster="heroctl")


def test_repeated_rotation_confirms_no_write_during_an_outage(
    service: RecoveringService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Rotation, "_advance", lambda _: None)
    node = open_node(service)
    node.secrets.put("password", "hunter2")
    with refuse_uploads("near", is_impatient=True):
        for _ in range(2):
            with pytest.raises(OutcomeUnknown, match=NOT_STORED):
                node.within(1).rotation.begin()


@pytest.mark.parametrize("uses_thread", [False, True])
def test_write_of_a_hook_does_not_block_the_snapshot_that_it_needs(
    service: RecoveringService, tmp_path: Path, uses_thread: bool
) -> None:
    saves: list[object] = []

    def write() -> None:
        saves.append(node.settings.put("saved", 1))

    def before_save() -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(write).result() if uses_thread else write()

    extension = TypedExtension(
        "rows", lambda *_: {}, command_type=int, row_type=int, before_save=before_save
    )
    node = service.open(backup=service.describe_backup("near"), extensions=[extension])
    archive = tmp_path / "saved.tar.gz"
    node.snapshot.save(archive)
    saves.clear()
    node.snapshot.restore(archive, confirm_cluster="heroctl")
    service.write(node)
    assert uses_thread or saves
    assert not service.read_latest("near")[1]


def test_waiting_call_does_not_block_the_save_of_a_hook(
    service: RecoveringService, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a restore, the call waits for a snapshot, which in turn waits for that save."""
    data = [b"old"]
    hooks = SnapshotHooks(
        "shop", serialize=lambda: data[-1], deserialize=data.append, on_disk=False
    )
    node = open_node(service, extensions=[ROWS, hooks])
    monkeypatch.setattr(stored_writes, "WRITE_TIMEOUT_S", DEADLINE_S)
    rows = ROWS.bind(node)
    with refuse_uploads("near"):
        operation = Operation(EXTENSION, "a", 1, is_creation=True, request_id="")
        call = node.submit(rows.call_command(operation))
        wait(rows.to_dict)
        data.append(b"new")
        node.snapshot.save(tmp_path / "saved.tar.gz")
        assert not call.done()
    call.result(DEADLINE_S)
    service.acknowledged.add("a")
    assert not service.read_latest("near")[1]


def test_rolled_back_node_refuses_writes_until_the_printed_command_runs(
    service: RecoveringService, tmp_path: Path
) -> None:
    disk, image = tmp_path / "disk", tmp_path / "image"
    open_node(service, data_dir=disk).close()
    shutil.copytree(disk, image)
    open_node(service, data_dir=disk).close()
    shutil.rmtree(disk)
    image.rename(disk)
    node = service.open(data_dir=disk, backup=service.describe_backup("near"))
    wait(node._wiring.catalogue.writer.stored_writes._find_refusal)
    with pytest.raises(NotApplied, match="the cluster was rolled back") as refusal:
        node.settings.put("refused", 1)
    assert ACCEPT_COMMAND in refusal.value.hint
    assert node.settings.get_value("refused", None) is None
    node.backups.run(accept_older=True)
    wait(lambda: service.write(node))


def test_joining_node_answers_no_write_that_only_the_sole_disk_has(
    service: RecoveringService,
) -> None:
    first, second = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    node = open_node(service, listen=first, bootstrap=True)
    with refuse_uploads("near"):
        joining = service.open(
            backup=service.describe_backup("near"), listen=second, peers=[first, second], wait_s=0
        )
        wait(lambda: service.write(joining))
        assert len(node._runtime.node.configuration.voters) == 2


def test_callback_of_a_write_cannot_block_the_other_writes(service: RecoveringService) -> None:
    node = open_node(service)
    nested: Future[object] = Future()

    def write_again(_: object) -> None:
        try:
            nested.set_result(node.settings.put("nested", 1))
        except UsageError as error:
            nested.set_exception(error)

    with refuse_uploads("near"):
        node.submit(node.settings.put_command("first", 1)).add_done_callback(write_again)
    with pytest.raises(UsageError, match="cannot wait for another write"):
        nested.result(DEADLINE_S)
    service.write(node)


def test_close_answers_the_writes_that_still_wait(service: RecoveringService) -> None:
    node = open_node(service)
    with refuse_uploads("near"):
        pending = node.submit(node.settings.put_command("last", 1))
        wait(lambda: node.settings.get("last"))
    node.close()
    assert pending.result(0).revision
    service.acknowledged.add("last")
    assert not service.read_latest("near")[1]
