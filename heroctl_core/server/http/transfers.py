"""Streaming of snapshot downloads and archive uploads through the spool directory."""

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

_TRANSFER_THREADS: Final = 2
# An archive for a slow client stays on the disk that also holds the Raft log.
_SPOOLED_MAX: Final = 8
_RestoreHandler = Callable[[Node, Actor, wire.Call, Path], wire.Reply]


class Transfers:
    """The handlers for routes that download or upload an archive."""

    def __init__(self, node: Node, authenticator: Callers) -> None:
        self._node = node
        self._authenticator = authenticator
        self._pool = Pool("transfer", _TRANSFER_THREADS)
        self._spooled_count = 0

    def close(self) -> None:
        """Shut down the transfer threads and wait for them to exit."""
        self._pool.close()

    async def snapshot(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """Write and verify a snapshot in the spool, then stream it with its digest."""
        self._check_spool_limit(exchange)
        async with self._create_spool_directory() as directory:
            path, saved, summary = await self._pool.run(
                lambda: routes.save_snapshot(self._node, exchange.actor, call, directory)
            )
            await self._send_archive(exchange, path, saved.sha256, summary, stale=saved.stale)
            return None

    async def export(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """Build a stored state in the spool, then stream it with its digest."""
        exchange.actor.check("restore", "snapshot", "*")
        self._check_spool_limit(exchange)
        async with self._create_spool_directory() as directory:
            path = directory / "export"
            sha256, summary = await self._pool.run(lambda: export_state(self._node, call, path))
            await self._send_archive(exchange, path, sha256, summary)
            return None

    def _check_spool_limit(self, exchange: Exchange) -> None:
        if self._spooled_count >= _SPOOLED_MAX and not exchange.actor.operator:
            raise Overloaded(f"{_SPOOLED_MAX} archive transfers are already in progress")

    async def _send_archive(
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
        """Force a bootstrap from the archive in the request body."""
        exchange.actor.check_operator("a running node changes its generation")
        return await self._receive_and_restore(
            exchange, call, _bind_file_key(exchange, routes.restore)
        )

    async def restore_online(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """Replace the running cluster's state with the archive in the request body."""
        exchange.actor.check("restore", "snapshot", "*")
        return await self._receive_and_restore(
            exchange, call, _bind_file_key(exchange, routes.restore_online)
        )

    async def drill(self, exchange: Exchange, call: wire.Call) -> wire.Reply | None:
        """Run a restore test of the archive in the request body and return the result.

        The request's token and key are specific to restore tests and do not belong to this cluster.
        """
        host, headers = self._node.drill_host, exchange.request.headers
        if (token := headers.get("authorization")) is None:
            raise unknown("no token was given")
        await self._pool.run(lambda: host.admit(token))
        key_text = headers.get(KEY_HEADER.lower(), "")
        key = parse_key(key_text.encode(errors="surrogateescape"), KEY_HEADER)

        def run_restore_test(_: Node, __: Actor, ___: wire.Call, archive: Path) -> wire.Reply:
            return wire.Reply(asdict(host.test(archive, key)))

        return await self._receive_and_restore(exchange, call, run_restore_test)

    async def _receive_and_restore(
        self, exchange: Exchange, call: wire.Call, restore: _RestoreHandler
    ) -> wire.Reply | None:
        # The request cannot be retried from here on, because the archive is sent only once.
        exchange.may_be_behind = False
        exchange.request.invite_body()
        async with self._create_spool_directory() as directory:
            path = directory / "upload"
            # The file is unbuffered, so that a write cannot fail later, on close.
            with FileIO(path, "xb") as file:
                async for chunk in exchange.request.chunks():
                    await self._pool.finish(partial(_write_chunk, file, chunk))
            # An upload can take hours, so the token may have been revoked.
            if exchange.actor is not NOBODY:
                exchange.actor = self._authenticator.who(exchange.request)

            def run_restore() -> wire.Reply:
                from ...snapshot.archive import called  # Imported late because it loads zstandard.

                with called(call.query.get("archive_name") or "the archive", path):
                    return restore(self._node, exchange.actor, call, path)

            return await self._pool.run(run_restore)

    @asynccontextmanager
    async def _create_spool_directory(self) -> AsyncIterator[Path]:
        """Provide a temporary directory in the spool and delete it afterwards."""
        with faults(self._node.spool_dir):
            directory = TemporaryDirectory(prefix="api-", dir=self._node.spool_dir)
        self._spooled_count += 1
        try:
            yield Path(directory.name)
        finally:
            self._spooled_count -= 1
            await self._pool.finish(directory.cleanup)


def _bind_file_key(exchange: Exchange, restore: Callable[..., wire.Reply]) -> _RestoreHandler:
    """Bind the archive's file key to `restore` if the request includes one."""
    text = exchange.request.headers.get(FILE_KEY_HEADER.lower())
    if text is None:
        return restore
    try:
        key = b64decode(text, validate=True)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise invalid(f"{FILE_KEY_HEADER} must be a key of {KEY_BYTES} bytes in base64")
    return partial(restore, file_key=key)


def _write_chunk(file: FileIO, chunk: bytes) -> None:
    """Append the whole chunk to the file, or raise FileFault if the disk is full."""
    with faults(str(file.name)):
        write_all(file.fileno(), chunk)
