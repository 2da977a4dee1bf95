"""Test the schedules without waiting for them."""

import time
from collections.abc import Callable, Iterator

import pytest
from schedules import read_due, serve_schedules, set_schedule

from heroctl_core import ControlPlane

DUE = {"cron": "0 3 1 1 *", "zone": "Europe/Berlin", "due": 1000}
WRONG = [None, True, "", "text", [], {}, -1, 1e300]
MALFORMED = [
    *WRONG,
    *({**DUE, field: value} for field in DUE for value in WRONG),
    *({key: DUE[key] for key in DUE if key != missing} for missing in DUE),
    *({**DUE, "cron": cron} for cron in ("0 0 30 2 *", "61 * * * *", "*/0 * * * *", "* * * * * *")),
    *({**DUE, "zone": zone} for zone in ("Europe", "../UTC")),
]

Dispatch = Callable[[dict[str, object]], list[str]]


@pytest.fixture
def dispatch(control_plane: ControlPlane) -> Iterator[Dispatch]:
    """Yield a function that stores rows, runs the task and returns the names that ran."""
    calls: list[str] = []

    def work(name: str, _due: float) -> None:
        calls.append(name)
        if name == "deleted":
            control_plane.settings.delete("schedules/deleted")
        if name == "failing":
            raise RuntimeError("no mail server")

    def store_and_run(values: dict[str, object]) -> list[str]:
        calls.clear()
        for name, value in values.items():
            rows.wait(control_plane.settings.put(f"schedules/{name}", value).revision, 60)
        assert control_plane.tasks.run_and_wait("schedules").state == "done"
        return calls

    with serve_schedules(control_plane, work, every_s=10**8) as rows:
        yield store_and_run


def test_each_due_schedule_runs_once(control_plane: ControlPlane, dispatch: Dispatch) -> None:
    set_schedule(control_plane, "later", "0 3 1 1 *")
    assert dispatch({"deleted": DUE, "failing": DUE, "good": DUE}) == ["deleted", "failing", "good"]
    assert dispatch({}) == []
    assert control_plane.settings.get_value("schedules/good", DUE)["due"] > time.time()
    assert control_plane.settings.get("schedules/deleted", default=None) is None


def test_malformed_rows_are_logged_once_and_can_be_fixed(
    dispatch: Dispatch, caplog: pytest.LogCaptureFixture
) -> None:
    rows = {f"bad-{number}": value for number, value in enumerate(MALFORMED)}
    assert dispatch({**rows, "good": DUE}) == ["good"]
    assert dispatch({"bad-0": DUE}) == ["bad-0"]
    [message] = [record.message for record in caplog.records if record.name == "schedules"]
    assert f"({len(MALFORMED)})" in message


def test_only_a_change_moves_the_due_time(control_plane: ControlPlane) -> None:
    control_plane.settings.put("schedules/ann", DUE)
    set_schedule(control_plane, "ann", "0 3 1 1 *", "Europe/Berlin")
    assert control_plane.settings.get_value("schedules/ann", None) == DUE
    set_schedule(control_plane, "ann", "0 4 1 1 *", "Europe/Berlin")
    assert control_plane.settings.get_value("schedules/ann", DUE)["due"] > time.time()


def test_invalid_input_is_refused(control_plane: ControlPlane) -> None:
    with pytest.raises(ValueError, match="never fires"):
        set_schedule(control_plane, "ann", "0 0 30 2 *")
    with pytest.raises(ValueError, match="due"):
        read_due({"due": float("nan")})
