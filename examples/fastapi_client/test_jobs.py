"""Test the service against a real node."""

import pytest
from app import app
from fastapi.testclient import TestClient

from heroctl_core import ControlPlane


def test_job_is_stored(control_plane: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{control_plane.config.socket_path()}")
    with TestClient(app) as http:
        assert http.get("/jobs/web").status_code == 404
        assert http.put("/jobs/web", json={"replicas": 3}).status_code == 200
    assert control_plane.jobs.get("web").spec == {"replicas": 3}
