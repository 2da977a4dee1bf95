"""A FastAPI service in which each pod of a StatefulSet embeds one member. See README.md."""

import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from heroctl_core import ControlPlane, HeroctlError, NoLeader, NotApplied, NotFound, Status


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


def can_serve_reads(status: Status) -> bool:
    """Return whether the member has the cluster's data, however old."""
    # state_bytes is None while a member joins or loads, and revision is 0 on an empty one.
    return status.is_ready or (status.state_bytes is not None and status.revision > 0)


@app.get("/readablez")
def check_readability(request: Request) -> JSONResponse:
    """Succeed while this pod can answer reads, even without a quorum. It is for load balancers."""
    plane: ControlPlane = request.app.state.plane
    status = plane.status()
    is_readable = plane.fault is None and can_serve_reads(status)
    return JSONResponse(status.mode, status_code=200 if is_readable else 503)


@app.get("/jobs/{name}")
def get_job(name: str, request: Request) -> JSONResponse:
    """Return the latest job or, without a quorum, this pod's copy and its age."""
    plane: ControlPlane = request.app.state.plane
    if plane.status().is_ready:
        with suppress(NotApplied):  # The quorum may have been lost a moment ago.
            return JSONResponse(plane.within(1).jobs.get(name).to_json())
    status = plane.status()
    if plane.fault is not None or not can_serve_reads(status):
        raise NoLeader("this pod has no data to serve", hint="use another pod")
    headers = {"X-Stale-Seconds": "unknown" if status.age_s is None else f"{status.age_s:.1f}"}
    try:
        return JSONResponse(plane.jobs.get(name, consistency="stale").to_json(), headers=headers)
    except NotFound as error:  # The job may be newer than this copy, so the age matters here too.
        return JSONResponse({"error": str(error)}, status_code=404, headers=headers)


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
