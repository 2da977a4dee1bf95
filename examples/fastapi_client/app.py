"""A FastAPI service that stores jobs in a remote cluster. Run `uvicorn app:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from heroctl_core import AsyncClient, HeroctlError


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Share one client among all requests, so that its connections are reused."""
    async with AsyncClient() as app.state.cp:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/jobs/{name}")
async def get_job(name: str, request: Request) -> dict[str, Any]:
    """Return the current job, whichever node responds."""
    cp: AsyncClient = request.app.state.cp
    return (await cp.jobs.get(name)).to_json()


@app.put("/jobs/{name}")
async def put_job(name: str, spec: dict[str, Any], request: Request) -> dict[str, int]:
    """Store the job, and return once a majority of the nodes has it on disk."""
    cp: AsyncClient = request.app.state.cp
    return {"revision": (await cp.jobs.put(name, spec)).revision}


@app.exception_handler(HeroctlError)
def handle_error(_request: Request, error: HeroctlError) -> JSONResponse:
    """Convert a HeroCtl error to a JSON response with its hint."""
    body = {"error": str(error), "hint": error.hint}
    return JSONResponse(body, status_code=error.http_status)
