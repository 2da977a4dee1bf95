"""The route of a restore follows from its flags and its source."""

from __future__ import annotations

import pytest

from heroctl_core.errors import UsageError
from heroctl_core.recovery.planning.route import RestoreRoute, choose_restore_route


@pytest.mark.parametrize(
    ("online", "force_bootstrap", "is_stored_name", "route"),
    [
        (False, False, False, RestoreRoute.OFFLINE),
        (False, False, True, RestoreRoute.OFFLINE),
        (False, True, False, RestoreRoute.FORCED_BOOTSTRAP),
        (False, True, True, RestoreRoute.FORCED_BOOTSTRAP),
        (True, False, False, RestoreRoute.ONLINE_UPLOAD),
        (True, False, True, RestoreRoute.ONLINE_FETCH),
    ],
)
def test_route(
    online: bool, force_bootstrap: bool, is_stored_name: bool, route: RestoreRoute
) -> None:
    chosen = choose_restore_route(
        online=online, force_bootstrap=force_bootstrap, is_stored_name=is_stored_name
    )
    assert chosen is route


@pytest.mark.parametrize("is_stored_name", [False, True])
def test_online_forced_bootstrap_is_refused(is_stored_name: bool) -> None:
    with pytest.raises(UsageError, match="cannot be used together"):
        choose_restore_route(online=True, force_bootstrap=True, is_stored_name=is_stored_name)
