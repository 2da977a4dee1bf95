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
from ...base.files.atomic import write_all
from ...base.files.os_errors import wrap_os_errors
from ...base.formatting import format_repr_digest
from ...base.threads.companions import run_on_companion
from ...crypto.keys import KEY_BYTES, parse_key
from ...errors import CommandRejected, Overloaded
from ...responses.restores import FILE_KEY_HEADER, KEY_HEADER
from ...services.access_control.authorization import Actor, check_no_rows_hidden
from ...services.values import invalid_input
from .. import restores, wire
from ..node_interface import ApiNode
from .auth import NO_ACTOR, RequestAuthenticator, make_unauthenticated_error
from .exchange import HttpExchange
from .pool import BoundedThreadPool

_TRANSFER_THREADS: Final = 2
_CHUNK_BYTES: Final = 256 * limits.KIB
# An archive for a slow client stays on the disk that also holds the Raft log.
_SPOOLED_MAX: Final = 8
_RestoreHandler = Callable[[ApiNode, Actor, wire.ApiCall, Path], wire.ApiReply]


class ArchiveTransfers:
    """The handlers for routes that download or upload an archive."""

    def __init__(self, node: ApiNode, authenticator: RequestAuthenticator) -> None:
        self._node = node
        self._authenticator = authenticator
        self._pool = BoundedThreadPool("transfer", _TRANSFER_THREADS)
        self._spooled_for: list[str] = []  # The caller of each transfer in progress.

    def close(self) -> None:
        """Shut down the transfer threads and wait for them to exit."""
        self._pool.close()

    async def send_snapshot(
        self, exchange: HttpExchange, call: wire.ApiCall
    ) -> wire.ApiReply | None:
        """Write and verify a snapshot in the spool, then stream it with its digest."""
        self._check_concurrent_transfer_limit(exchange)
        async with self._create_spool_directory(exchange.actor.name) as directory:
            exchange.record_state_age()
            path, saved, summary = await self._pool.run(
                exchange.actor.name,
                lambda: restores.save_snapshot(self._node, exchange.actor, call, directory),
            )
            await self._send_archive(exchange, path, saved.sha256, summary, stale=saved.stale)
            return None

    async def send_export(self, exchange: HttpExchange, call: wire.ApiCall) -> wire.ApiReply | None:
        """Rebuild a backed-up state as a temporary archive, and stream it to the client."""
        exchange.actor.check("restore", "snapshot", "*")
        if call.parse_flag("with_key"):
            check_no_rows_hidden(exchange.actor, "receive the key of an archive")
        self._check_concurrent_transfer_limit(exchange)
        async with self._create_spool_directory(exchange.actor.name) as directory:
            path = directory / "export"
            sha256, summary = await self._pool.run(
                exchange.actor.name, lambda: restores.export_backed_up_state(self._node, call, path)
            )
            await self._send_archive(exchange, path, sha256, summary)
            return None

    def _check_concurrent_transfer_limit(self, exchange: HttpExchange) -> None:
        count = len(self._spooled_for)
        actor = exchange.actor
        # The last transfer is kept for a token that has none.
        if count + (actor.name in self._spooled_for) >= _SPOOLED_MAX and not actor.operator:
            raise Overloaded(f"{count} archive transfers are already in progress")

    async def _send_archive(
        self,
        exchange: HttpExchange,
        path: Path,
        sha256: str,
        summary: object,
        *,
        stale: bool = False,
    ) -> None:
        request = exchange.request
        # A lagging node has caught up meanwhile, so the archive may be newer than a revocation.
        if self._authenticator.authenticate(request) != exchange.actor:
            raise CommandRejected(
                "denied",
                "the caller's permissions changed while the archive was written",
                hint="try again",
            )
        await request.start_streamed_response(
            {
                **exchange.build_response_headers(stale=stale),
                "Content-Type": wire.SNAPSHOT_TYPE,
                "Content-Length": str(path.stat().st_size),
                "Repr-Digest": format_repr_digest(bytes.fromhex(sha256)),
                "X-Heroctl-Snapshot": json.dumps(summary),
            }
        )
        with path.open("rb") as file:
            while chunk := await self._pool.run_without_limit(lambda: file.read(_CHUNK_BYTES)):
                await request.write_chunk(chunk)
        request.finish_streamed_response()
        exchange.log_request()

    async def force_bootstrap(
        self, exchange: HttpExchange, call: wire.ApiCall
    ) -> wire.ApiReply | None:
        """Force a bootstrap from the archive in the request body."""
        exchange.actor.check_operator("a running node can change its generation")
        return await self._receive_and_restore_archive(
            exchange, call, _bind_archive_key_from_header(exchange, restores.force_bootstrap)
        )

    async def restore_online(
        self, exchange: HttpExchange, call: wire.ApiCall
    ) -> wire.ApiReply | None:
        """Replace the running cluster's state with the archive in the request body."""
        exchange.actor.check("restore", "snapshot", "*")
        return await self._receive_and_restore_archive(
            exchange, call, _bind_archive_key_from_header(exchange, restores.restore_online)
        )

    async def run_restore_test(
        self, exchange: HttpExchange, call: wire.ApiCall
    ) -> wire.ApiReply | None:
        """Run a restore test of the archive in the request body and return the result.

        The request's token and key are specific to restore tests and do not belong to this cluster.
        """
        host = self._node._drill_host
        headers = exchange.request.headers
        if (token := headers.get("authorization")) is None:
            raise make_unauthenticated_error("no token was given")
        await self._pool.run(exchange.actor.name, lambda: host.admit(token))
        key_text = headers.get(KEY_HEADER.lower(), "")
        key = parse_key(key_text.encode(errors="surrogateescape"), KEY_HEADER)

        def run_restore_test(
            _: ApiNode, __: Actor, ___: wire.ApiCall, archive: Path
        ) -> wire.ApiReply:
            return wire.ApiReply(asdict(host.test(archive, key)))

        return await self._receive_and_restore_archive(exchange, call, run_restore_test)

    async def _receive_and_restore_archive(
        self, exchange: HttpExchange, call: wire.ApiCall, restore: _RestoreHandler
    ) -> wire.ApiReply | None:
        # The request cannot be retried from here on, because the archive is sent only once.
        exchange.may_be_behind = False
        exchange.request.send_100_continue()
        async with self._create_spool_directory(exchange.actor.name) as directory:
            path = directory / "upload"
            # The file is unbuffered, so that a write cannot fail later, on close.
            with FileIO(path, "xb") as file:
                async for chunk in exchange.request.iter_body():
                    await self._pool.run_without_limit(partial(_write_chunk, file, chunk))
            # An upload can take hours, so the token may have been revoked.
            if exchange.actor is not NO_ACTOR:
                if not exchange.actor.operator:
                    catch_up = self._node.acl._revocations.catch_up_if_behind
                    await self._pool.run_without_limit(catch_up)
                exchange.actor = self._authenticator.authenticate(exchange.request)

            def run_restore() -> wire.ApiReply:
                # Imported late because it loads zstandard.
                from ...snapshot.archive import report_errors_as

                with report_errors_as(call.query.get("archive_name") or "the archive", path):
                    return restore(self._node, exchange.actor, call, path)

            return await self._pool.run(exchange.actor.name, partial(run_on_companion, run_restore))

    @asynccontextmanager
    async def _create_spool_directory(self, caller: str) -> AsyncIterator[Path]:
        with wrap_os_errors(self._node._spool_dir):
            directory = TemporaryDirectory(prefix="api-", dir=self._node._spool_dir)
        self._spooled_for.append(caller)
        try:
            yield Path(directory.name)
        finally:
            self._spooled_for.remove(caller)
            await self._pool.run_without_limit(directory.cleanup)


def _bind_archive_key_from_header(
    exchange: HttpExchange, restore: Callable[..., wire.ApiReply]
) -> _RestoreHandler:
    text = exchange.request.headers.get(FILE_KEY_HEADER.lower())
    if text is None:
        return restore
    try:
        key = b64decode(text, validate=True)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise invalid_input(f"{FILE_KEY_HEADER} must be a key of {KEY_BYTES} bytes in base64")
    return partial(restore, file_key=key)


def _write_chunk(file: FileIO, chunk: bytes) -> None:
    """Append the whole chunk to the file, or raise FileFault if the disk is full."""
    with wrap_os_errors(str(file.name)):
        write_all(file.fileno(), chunk)
