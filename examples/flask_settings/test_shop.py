"""Test the shop against a real node."""

import pytest

from heroctl_core import ControlPlane


def test_new_limit_applies(control_plane: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{control_plane.config.socket_path()}")
    control_plane.settings.put("shop/max-items", 3)
    from app import app, settings  # It connects when it is imported.

    with settings:
        assert app.test_client().get("/order/5").status_code == 400
        settings.wait(control_plane.settings.put("shop/max-items", 5).revision)
        assert app.test_client().get("/order/5").status_code == 200
