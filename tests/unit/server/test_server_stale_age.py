"""A stale response reports the age of the state that it was read from."""

from __future__ import annotations

import pytest

from heroctl_core.catalogue.reads import StateReader
from tests.harness.in_memory.memory_node import serve


@pytest.mark.parametrize(("method", "path"), [("GET", "/v1/settings"), ("POST", "/v1/values")])
def test_age_is_kept_if_the_node_catches_up_during_the_read(tmp_path, monkeypatch, method, path):
    take_view = StateReader.view

    def take_view_and_catch_up(reader, consistency):
        view = take_view(reader, consistency)
        monkeypatch.setattr(StateReader, "get_age_s", lambda _: 0.0)
        return view

    with serve(tmp_path) as served:
        served.node.settings.put("db", "old")
        monkeypatch.setattr(StateReader, "get_age_s", lambda _: 40.0)
        monkeypatch.setattr(StateReader, "view", take_view_and_catch_up)
        body = {"settings": ["db"]} if method == "POST" else None
        response = served.client().request(method, path, query={"consistency": "stale"}, body=body)
    assert response.age_s >= 40
    assert method == "GET" or response.body["age_s"] >= 40
