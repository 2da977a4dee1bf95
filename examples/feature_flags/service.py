"""A small HTTP service that carries its own replicated feature flags. See README.md.

GET /flags                  all of them        GET /flags/NAME?user=U     on for this user?
PUT /flags/NAME             a percentage       DELETE /flags/NAME
GET /changes                what changes, as server-sent events
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import web
from flags import FLAGS, is_on

from heroctl_core import CommandRejected, ControlPlane, HeroctlError, NodeFault, Rejected

PLANE = web.AppKey("plane", ControlPlane)
routes = web.RouteTableDef()


async def node(app: web.Application) -> AsyncIterator[None]:
    """Opens the node with the service and closes it in the end, whatever ended the service."""
    app[PLANE] = await asyncio.to_thread(ControlPlane.open, "node.yaml", extensions=[FLAGS])
    yield
    await asyncio.to_thread(app[PLANE].close)


async def end_watches(app: web.Application) -> None:
    """Who watches would keep the service from stopping."""
    app[PLANE].watches.close()


async def write(request: web.Request, percent: object) -> web.Response:
    """One write, on a quorum when it is answered; no thread waits for it."""
    plane, payload = request.app[PLANE], json.dumps([request.match_info["name"], percent])
    command = plane.extensions["flags"].call_command(payload.encode())
    outcome = await asyncio.wrap_future(plane.submit(command))
    if isinstance(outcome, Rejected):
        raise CommandRejected(outcome.reason, outcome.message)
    return web.json_response({"revision": outcome.revision})


@routes.put("/flags/{name}")
async def put(request: web.Request) -> web.Response:
    return await write(request, await request.json())


@routes.delete("/flags/{name}")
async def delete(request: web.Request) -> web.Response:
    return await write(request, None)


@routes.get("/flags/{name}")
async def get(request: web.Request) -> web.Response:
    """From this node's own copy, in microseconds, also while there is no quorum."""
    name, user = request.match_info["name"], request.query.get("user", "")
    row = request.app[PLANE].extensions["flags"].get(name, consistency="stale")
    return web.json_response({"on": is_on(row, name, user)})


@routes.get("/flags")
async def list_all(request: web.Request) -> web.Response:
    """Everything that was acknowledged anywhere, at one revision."""
    view = await asyncio.to_thread(request.app[PLANE].view)
    return web.json_response({name: json.loads(row) for name, row in view.by_name("ext-flags")})


@routes.get("/changes")
async def changes(request: web.Request) -> web.StreamResponse:
    """Each change as it is applied on this node, until the client goes or the service ends."""
    headers = {"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}  # for nginx
    response = web.StreamResponse(headers=headers)
    loop, filled = asyncio.get_running_loop(), asyncio.Event()

    def notify() -> None:
        loop.call_soon_threadsafe(filled.set)

    with request.app[PLANE].watches.open("ext-flags/", notify=notify) as watch:
        await response.prepare(request)  # who has the answer misses nothing from then on
        while True:
            filled.clear()
            try:
                for change in watch.take():
                    line = f"event: {change.action}\nid: {change.cursor}\ndata: {change.name}\n\n"
                    await response.write(line.encode())
            except NodeFault:  # the service ends
                return response
            await filled.wait()


@web.middleware
async def errors(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Each error says what the caller may do now."""
    try:
        return await handler(request)
    except HeroctlError as error:
        body = {"error": str(error), "hint": error.hint}
        return web.json_response(body, status=error.http_status)
    except ValueError as error:
        return web.json_response({"error": str(error)}, status=400)


if __name__ == "__main__":
    app = web.Application(middlewares=[errors])
    app.add_routes(routes)
    app.cleanup_ctx.append(node)
    app.on_shutdown.append(end_watches)
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))  # ends with SIGTERM and Ctrl-C
