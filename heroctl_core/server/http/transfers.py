"""Snapshots out and archives in: through the spool, streamed, with a digest."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import partial
from io import FileIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ... import limits
from ...base.files import faults, write_all
from ...catalogue.access_control.authorization import Actor
from ...client.wire import repr_digest
from ...crypto.keys import KEY_BYTES, parse_key
from ...errors import Overloaded
from ...recovery.target import FILE_KEY_HEADER, KEY_HEADER
from .. import routes, wire
from ..documents import invalid
from ..node_interface import Node
from ..restores import export_state
from .auth import NOBODY, Callers, unknown
from .exchange import Exchange
from .pool import Pool

_TRANSFERS_AT_ONCE: Final = 2
_SPOOLED_MAX: Final = 8  # an archive for a slow client stays on our disk, beside the log
_Restore = Callable[[Node, Actor, wire.Call, Path], wire.Reply]


class Transfers:
    """Snapshots and restores of one node."""

    def __init__(self, node: Node, callers: Callers) -> None:
        self._node = node
        self._callers = callers
        self._pool = Pool("transfer", _TRANSFERS_AT_ONCE)
        self._kept = 0

    def close(self) -> None:
        self._pool.close()

    async def snapshot(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """A snapshot: written to the spool and verified there, then streamed with its digest."""
        self._refuse_overload(exchange)
        async with self._spool() as folder:
            path, saved, summary = await self._pool.run(
                lambda: routes.save_snapshot(self._node, exchange.actor, call, folder)
            )
            await self._send(exchange, path, saved.sha256, summary, stale=saved.stale)
            return None

    async def export(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """Build a stored state in the spool, then stream it with its digest."""
        exchange.actor.check("restore", "snapshot", "*")
        self._refuse_overload(exchange)
        async with self._spool() as folder:
            path = folder / "export"
            sha256, summary = await self._pool.run(lambda: export_state(self._node, call, path))
            await self._send(exchange, path, sha256, summary)
            return None

    def _refuse_overload(self, exchange: Exchange) -> None:
        if self._kept >= _SPOOLED_MAX and not exchange.actor.operator:
            raise Overloaded(f"{_SPOOLED_MAX} archives are on their way already")

    async def _send(
        self, exchange: Exchange, path: Path, sha256: str, summary: object, *, stale: bool = False
    ) -> None:
        request = exchange.request
        await request.begin(
            {
                **exchange.headers(stale=stale),
                "Content-Type": wire.SNAPSHOT_TYPE,
                "Content-Length": str(path.stat().st_size),
                "Repr-Digest": repr_digest(bytes.fromhex(sha256)),
                "X-Heroctl-Snapshot": json.dumps(summary),
            }
        )
        with path.open("rb") as file:
            while chunk := await self._pool.finish(lambda: file.read(limits.MIB)):
                await request.write(chunk)
        request.finish()
        exchange.log()

    async def restore(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """A forced bootstrap from the archive in the body, which goes through the spool."""
        exchange.actor.check_operator("a running node changes its generation")
        return await self._restored(exchange, call, _with_key(exchange, routes.restore))

    async def restore_online(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """The archive in the body in place of the running cluster's state."""
        exchange.actor.check("restore", "snapshot", "*")
        return await self._restored(exchange, call, _with_key(exchange, routes.restore_online))

    async def drill(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """What a restore of the archive in the body showed. Its token and key are none of ours."""
        host, headers = self._node.drill_host, exchange.request.headers
        if (token := headers.get("authorization")) is None:
            raise unknown("no token was given")
        await self._pool.run(lambda: host.admit(token))
        key_text = headers.get(KEY_HEADER.lower(), "")
        key = parse_key(key_text.encode(errors="surrogateescape"), KEY_HEADER)

        def test(_: Node, __: Actor, ___: wire.Call, archive: Path) -> wire.Reply:
            return wire.Reply(asdict(host.test(archive, key)))

        return await self._restored(exchange, call, test)

    async def _restored(
        self, exchange: Exchange, call: wire.Call, restore: _Restore
    ) -> wire.Reply | None:
        exchange.may_be_behind = False  # who began may go on: the archive does not come twice
        exchange.request.invite_body()
        async with self._spool() as folder:
            path = folder / "upload"
            with FileIO(path, "xb") as file:  # no buffer, whose rest would fail at the end
                async for chunk in exchange.request.chunks():
                    await self._pool.finish(partial(_write, file, chunk))
            if exchange.actor is not NOBODY:  # its token may be gone: an upload may take hours
                exchange.actor = self._callers.who(exchange.request)

            def run() -> wire.Reply:
                from ...snapshot.archive import called  # loads zstandard

                with called(call.query.get("archive_name") or "the archive", path):
                    return restore(self._node, exchange.actor, call, path)

            return await self._pool.run(run)

    @asynccontextmanager
    async def _spool(self) -> AsyncIterator[Path]:
        """An own folder in the spool, gone afterwards."""
        with faults(self._node.spool_dir):
            folder = TemporaryDirectory(prefix="api-", dir=self._node.spool_dir)
        self._kept += 1
        try:
            yield Path(folder.name)
        finally:
            self._kept -= 1
            await self._pool.finish(folder.cleanup)


def _with_key(exchange: Exchange, restore: Callable[..., wire.Reply]) -> _Restore:
    """The restore with the key of its archive, where one came along."""
    text = exchange.request.headers.get(FILE_KEY_HEADER.lower())
    if text is None:
        return restore
    try:
        key = b64decode(text, validate=True)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise invalid(f"{FILE_KEY_HEADER} is no key: {KEY_BYTES} bytes in base64 are needed")
    return partial(restore, file_key=key)


def _write(file: FileIO, chunk: bytes) -> None:
    """Appends all of the chunk; FileFault when there is no room for it."""
    with faults(str(file.name)):
        write_all(file.fileno(), chunk)
