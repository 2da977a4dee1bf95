"""The hooks that put a service's own data into snapshots. `node/hooks/` calls them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from .extensions import Extension
from .saved_copy import apply_call


class SnapshotHooks(Extension):
    """Two functions that save and load a service's own data, such as a SQLite file.

    Use it on a single node, or on members that keep equal data. **The cluster holds one copy, from
    the member that saved last, and a restore gives that copy to every member.** Data that differs
    between members belongs in the rows of an `Extension`.

    Pass it to `ControlPlane.open(extensions=[...])`. Both functions run on one background thread,
    can be called before `open` returns, and are retried if they raise. An `async def` function gets
    its own event loop. See docs/how-to/snapshot-hooks.md.

    Args:
        name: The name of the data. Its table is called ext-NAME.
        serialize: The function that returns the data, as at most 32 MiB of bytes. It is called for
            each snapshot and flush, when the node closes, and before data on disk is replaced.
        deserialize: The function that replaces the data with such bytes. It is called after a
            restore and on an empty disk. Data on disk must be synced before it returns.
        on_disk: Whether the data survives a restart. If not, it is loaded at every start.

    Raises:
        ValueError: An argument is invalid.
    """

    _serialize: Callable[[], object]
    _deserialize: Callable[[bytes], object]
    _on_disk: bool

    def __init__(
        self,
        name: str,
        *,
        serialize: Callable[[], bytes | Awaitable[bytes]],
        deserialize: Callable[[bytes], object],
        on_disk: bool,
    ) -> None:
        super().__init__(name, apply_call)
        for argument, function in (("serialize", serialize), ("deserialize", deserialize)):
            if not callable(function):
                raise ValueError(f"extension {name}: {argument} is not a function")
        if type(on_disk) is not bool:
            raise ValueError(f"extension {name}: on_disk must be True or False")
        # `Extension` is frozen.
        vars(self).update(_serialize=serialize, _deserialize=deserialize, _on_disk=on_disk)

    def __repr__(self) -> str:
        return f"<SnapshotHooks {self.name}>"
