"""The canonical form of ingress paths, on generated input."""

from __future__ import annotations

from ast import literal_eval

from hypothesis import example, given
from hypothesis import strategies as st

from heroctl_core.state.ingress import find_path_error


@given(st.text("/.%27eEaA~ ?", max_size=12).map(lambda text: f"/{text}"))
@example("/%7ea//%2E/%2fb/")
def test_suggested_canonical_path_is_accepted(path: str) -> None:
    fault = find_path_error(path)
    if fault is not None and fault.startswith("must be written "):
        assert find_path_error(literal_eval(fault.removeprefix("must be written "))) is None
    elif fault is None:
        assert not path.endswith("/") or path == "/"
