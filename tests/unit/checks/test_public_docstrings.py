"""Tests that the docstrings of the public API describe arguments and results."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator

import pytest

from scripts.generators.public_surface import names
from scripts.generators.python_entries import is_internal

pytestmark = pytest.mark.process


def find_missing_sections(function: Callable[..., object]) -> Iterator[str]:
    """Yield the sections that the signature of `function` needs and its docstring lacks."""
    signature = inspect.signature(function)
    docstring = inspect.getdoc(function) or ""
    lines = set(docstring.splitlines())
    if set(signature.parameters) - {"self", "cls"} and "Args:" not in lines:
        yield "Args"
    has_result = signature.return_annotation not in (None, "None", "NoReturn")
    if has_result and not (docstring.startswith("Return") or lines & {"Returns:", "Yields:"}):
        yield "Returns"


def test_public_functions_document_arguments_and_results() -> None:
    """Constructors are exempt, because the docstring of the class describes them."""
    functions = {
        name.path: name.value
        for name in names()
        if inspect.isfunction(name.value)
        and name.value.__name__ != "__init__"
        and not is_internal(name)
    }
    assert {"ControlPlane.jobs.put", "Client.get", "Lock.release"} <= set(functions)
    missing = [
        f"{path} lacks {section}"
        for path, function in functions.items()
        for section in find_missing_sections(function)
    ]
    assert not missing, "\n".join(missing)
