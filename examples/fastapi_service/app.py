"""A FastAPI service with an embedded node. Run `uvicorn app:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from heroctl_core import AsyncClient, ControlPlane, HeroctlError


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Open the node, and close it when the service stops, even on SIGTERM or an error."""
    with ControlPlane.open(data_dir="state") as plane:
        async with AsyncClient(plane.address) as app.state.client:
            yield


app = FastAPI(lifespan=lifespan)


@app.get("/jobs/{name}")
async def get_job(name: str, request: Request) -> dict[str, Any]:
    """Return the job."""
    client: AsyncClient = request.app.state.client
    job = await client.jobs.get(name)
    return job.to_json()


@app.put("/jobs/{name}")
async def put_job(name: str, spec: dict[str, Any], request: Request) -> dict[str, int]:
    """Store the job."""
    client: AsyncClient = request.app.state.client
    written = await client.jobs.put(name, spec)
    return {"revision": written.revision}


@app.exception_handler(HeroctlError)
def handle_error(_request: Request, error: HeroctlError) -> JSONResponse:
    """Convert a HeroCtl error to a JSON response with its hint."""
    body = {"error": str(error), "hint": error.hint}
    return JSONResponse(body, status_code=error.http_status)
