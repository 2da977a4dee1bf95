"""Decide which node runs when the callers of `connect` pass different arguments. Does no I/O.

A caller can add or change an argument, but cannot remove one that a connected caller has passed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from .run_directory import Caller, NodeRequest, compute_digest

_EXTENSION: Final = "extension "


def list_needs(*callers: Caller) -> dict[str, Any]:
    """Return the arguments that were passed, and each extension as `extension NAME`.

    The last caller wins.
    """
    needs: dict[str, Any] = {}
    for caller in callers:
        needs |= {name: value for name, value in caller.request.arguments.items() if value}
        needs |= {_EXTENSION + name: source for name, source in caller.sources.items()}
    needs.pop("data_dir", None)  # All callers use the same directory.
    return needs


def find_omitted(caller: Caller, others: Sequence[Caller]) -> dict[str, Any]:
    """Return the needs of the other callers that `caller` does not mention."""
    own = list_needs(caller)
    references = caller.request.extensions
    return {
        name: value
        for name, value in list_needs(*others).items()
        if name not in own
        # A configuration file stands for all other arguments.
        and (value[0] not in references if name.startswith(_EXTENSION) else "config" not in own)
    }


def is_visitor(caller: Caller, others: Sequence[Caller]) -> bool:
    """Check whether `caller` omits something that others have passed, and changes nothing."""
    needs = list_needs(*others)
    is_covered = all(
        needs.get(name) == value or ("config" in needs and name == "key_file")
        for name, value in list_needs(caller).items()
    )
    return is_covered and bool(find_omitted(caller, others))


def complete_request(caller: Caller, others: Sequence[Caller]) -> NodeRequest:
    """Return the caller's request, with whatever it omits taken from the other callers."""
    request = caller.request
    omitted = find_omitted(caller, others)
    if not omitted:
        return request
    kept = {name: value for name, value in omitted.items() if not name.startswith(_EXTENSION)}
    arguments = request.arguments | kept
    if "config" in omitted:
        functions = [entry for entry in arguments.get("alerts", ()) if isinstance(entry, str)]
        arguments = {name: arguments[name] for name in ("config", "bootstrap")}
        if functions:
            arguments["alerts"] = functions
    extensions = [source[0] for name, source in omitted.items() if name.startswith(_EXTENSION)]
    paths = [path for each in (caller, *reversed(others)) for path in each.request.import_path]
    return replace(
        request,
        fingerprint=compute_digest([request.fingerprint, omitted]),
        import_path=list(dict.fromkeys(paths)),
        arguments=arguments,
        extensions=[*request.extensions, *extensions],
    )


def choose_request(
    caller: Caller,
    others: Sequence[Caller],
    current: NodeRequest | None,
    changed_modules: Mapping[str, object],
) -> NodeRequest:
    """Return the request to run after `caller` has connected.

    Args:
        caller: The new caller.
        others: The callers that are connected, oldest first.
        current: The newest request, unless its node has failed.
        changed_modules: The files that have changed since the node imported them.
    """
    request = complete_request(caller, others)
    if caller.request.imports_user_code and changed_modules:
        # Workers that start together see the same changes, so they replace the node only once.
        suffix = compute_digest(changed_modules)
        return replace(request, fingerprint=f"{request.fingerprint}+{suffix}")
    if current is not None and is_visitor(caller, others):
        return current
    if current is not None and current.fingerprint.startswith(request.fingerprint):
        return replace(request, fingerprint=current.fingerprint)
    return request
