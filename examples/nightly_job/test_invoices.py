"""Test the job without waiting for its schedule."""

import app
import pytest

from heroctl_core import ControlPlane


def test_each_customer_gets_an_invoice(
    control_plane: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "SECONDS_EACH", 0)
    control_plane.task("invoices", "0 3 1 * *")(lambda run: app.write_invoices(control_plane, run))
    run = control_plane.tasks.run_and_wait("invoices")
    assert (run.state, run.error) == ("done", None)
    assert len(control_plane.settings.list("invoices/")) == len(app.CUSTOMERS)
