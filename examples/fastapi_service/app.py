"""A FastAPI service with an embedded node. Run `uvicorn app:app`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from heroctl_core import CommandRejected, ControlPlane, HeroctlError, Rejected


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Open the node, and close it when the service stops, even on SIGTERM or an error."""
    with ControlPlane.open(data_dir="state") as plane:
        app.state.plane = plane
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/jobs/{name}")
def get_job(name: str, request: Request) -> dict[str, Any]:
    """Return the job. Blocking is safe, because FastAPI runs this function on a thread."""
    plane: ControlPlane = request.app.state.plane
    return plane.jobs.get(name).to_json()


@app.put("/jobs/{name}")
async def put_job(name: str, spec: dict[str, Any], request: Request) -> dict[str, int]:
    """Store the job by awaiting the write's future, without blocking the event loop."""
    plane: ControlPlane = request.app.state.plane
    outcome = await asyncio.wrap_future(plane.submit(plane.jobs.put_command(name, spec)))
    if isinstance(outcome, Rejected):
        raise CommandRejected(outcome.reason, outcome.message)
    return {"revision": outcome.revision}


@app.exception_handler(HeroctlError)
def handle_error(_request: Request, error: HeroctlError) -> JSONResponse:
    """Convert a HeroCtl error to a JSON response with its hint."""
    body = {"error": str(error), "hint": error.hint}
    return JSONResponse(body, status_code=error.http_status)
