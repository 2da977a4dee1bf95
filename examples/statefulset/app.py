"""A FastAPI service in which each pod of a StatefulSet embeds one member. See README.md."""

import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from heroctl_core import ControlPlane, HeroctlError


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Open this pod's member, which finds its entry among the peers by its host name."""
    with ControlPlane.open(
        data_dir=os.environ["HEROCTL_DATA_DIR"],
        key_file=os.environ["HEROCTL_KEY_FILE"],
        listen=os.environ["LISTEN"],
        peers=os.environ["PEERS"].split(),
        backup=os.environ["BACKUP_URL"],
        recover=True,  # If all volumes are lost, the pods restore the backup.
        wait_s=0,  # The probes must be answered while the pods are starting or recovering.
    ) as app.state.plane:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/livez")
def check_liveness(request: Request) -> JSONResponse:
    """Fail only if the node has stopped itself. A restart does not bring back a quorum."""
    plane: ControlPlane = request.app.state.plane
    return JSONResponse({}, status_code=200 if plane.fault is None else 503)


@app.get("/readyz")
def check_readiness(request: Request) -> JSONResponse:
    """Succeed once this member is a caught-up voter, so that a rolling update keeps the quorum."""
    plane: ControlPlane = request.app.state.plane
    status = plane.status()
    return JSONResponse(status.mode, status_code=200 if status.is_ready else 503)


@app.get("/jobs/{name}")
def get_job(name: str, request: Request) -> dict[str, Any]:
    """Return the job, whichever pod has stored it."""
    plane: ControlPlane = request.app.state.plane
    return plane.jobs.get(name).to_json()


@app.put("/jobs/{name}")
def put_job(name: str, spec: dict[str, Any], request: Request) -> dict[str, int]:
    """Store the job on a majority of the pods."""
    plane: ControlPlane = request.app.state.plane
    return {"revision": plane.jobs.put(name, spec).revision}


@app.exception_handler(HeroctlError)
def handle_error(_request: Request, error: HeroctlError) -> JSONResponse:
    """Convert a HeroCtl error to a JSON response."""
    if error.http_status >= 500:  # The message is for the operator, and can name the bucket.
        logging.getLogger(__name__).warning("%s; %s", error, error.hint)
        return JSONResponse({"error": error.reason}, status_code=error.http_status)
    body = {"error": str(error), "hint": error.hint}
    return JSONResponse(body, status_code=error.http_status)
