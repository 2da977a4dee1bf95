"""A small HTTP service that replicates its own feature flags. See README.md.

GET /flags                list all flags
GET /flags/NAME?user=U    check whether a flag is on for a user
PUT /flags/NAME           set the percentage
DELETE /flags/NAME        delete the flag
GET /changes              stream changes as server-sent events
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import web
from flags import FLAGS, is_on

from heroctl_core import AsyncClient, ControlPlane, HeroctlError

PEERS = ["127.0.0.1:7211", "127.0.0.1:7221", "127.0.0.1:7231"]
CLIENT = web.AppKey("client", AsyncClient)
routes = web.RouteTableDef()


async def run_node(app: web.Application) -> AsyncIterator[None]:
    """Open the node at startup, and close it however the service stops."""
    number = int(os.environ["N"])
    plane = await asyncio.to_thread(
        ControlPlane.open,
        data_dir=f"data/node-{number}",
        key_file="flags.key",
        listen=PEERS[number - 1],
        peers=PEERS,
        extensions=[FLAGS],
    )
    with plane:
        async with AsyncClient(plane.address) as app[CLIENT]:
            yield


async def end_watches(app: web.Application) -> None:
    """Close the client, because the streams of its watches would block the shutdown."""
    await app[CLIENT].close()


async def write_flag(request: web.Request, percent: object) -> web.Response:
    """Commit one write on a quorum."""
    payload = json.dumps([request.match_info["name"], percent])
    written = await request.app[CLIENT].extensions["flags"].call(payload.encode())
    return web.json_response({"revision": written.revision})


@routes.put("/flags/{name}")
async def put_flag(request: web.Request) -> web.Response:
    return await write_flag(request, await request.json())


@routes.delete("/flags/{name}")
async def delete_flag(request: web.Request) -> web.Response:
    return await write_flag(request, None)


@routes.get("/flags/{name}")
async def get_flag(request: web.Request) -> web.Response:
    """Read the flag from this node's memory, which works even without a quorum."""
    name, user = request.match_info["name"], request.query.get("user", "")
    row = await request.app[CLIENT].extensions["flags"].get(name, consistency="stale")
    return web.json_response({"on": is_on(row, name, user)})


@routes.get("/flags")
async def list_flags(request: web.Request) -> web.Response:
    """Return all flags at one revision that includes every acknowledged write."""
    rows = await request.app[CLIENT].extensions["flags"].list()
    return web.json_response({flag.name: json.loads(flag.row) for flag in rows})


@routes.get("/changes")
async def stream_changes(request: web.Request) -> web.StreamResponse:
    """Stream this node's changes until the client disconnects or the service stops."""
    headers = {"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}  # for nginx
    response = web.StreamResponse(headers=headers)
    since = request.headers.get("Last-Event-ID")  # `handle_errors` answers Compacted with 410.
    async with await request.app[CLIENT].watch("ext-flags/", since=since) as watch:
        await response.prepare(request)  # The client misses no change after these headers.
        async for change in watch:
            line = f"event: {change.action}\nid: {change.cursor}\ndata: {change.name}\n\n"
            try:
                await response.write(line.encode())
            except ConnectionResetError:
                break
    return response


@web.middleware
async def handle_errors(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Convert errors to JSON responses with their hints."""
    try:
        return await handler(request)
    except HeroctlError as error:
        body = {"error": str(error), "hint": error.hint}
        return web.json_response(body, status=error.http_status)
    except ValueError as error:
        return web.json_response({"error": str(error)}, status=400)


if __name__ == "__main__":
    app = web.Application(middlewares=[handle_errors])
    app.add_routes(routes)
    app.cleanup_ctx.append(run_node)
    app.on_shutdown.append(end_watches)
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))  # ends with SIGTERM and Ctrl-C
