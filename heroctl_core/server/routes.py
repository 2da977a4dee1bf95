"""The routes of the API, collected from the modules that declare them (see declaration.py)."""

from __future__ import annotations

from functools import cache
from typing import Final

from . import (
    backups,
    batches,
    cluster,
    extensions,
    job_logs,
    lock_holds,
    locks,
    monitoring,
    operations,
    resources,
    restores,
    series,
    tasks,
    values,
)
from .declaration import collect_routes, operation
from .schemas import Json
from .wire import ApiReply, encode


@operation("GET /v1/openapi.json", permission="none", returns=Json, is_public=True)
def get_openapi() -> ApiReply:
    """Return this OpenAPI document."""
    return ApiReply(_encode_openapi_document())


@cache
def _encode_openapi_document() -> bytes:
    from .openapi import build_openapi_document  # This import is slow.

    return encode(build_openapi_document(ROUTES))


ROUTES: Final = (
    *collect_routes(resources, series, operations, restores, cluster, locks, lock_holds),
    *collect_routes(backups, tasks, extensions, monitoring),
    *collect_routes(values, job_logs, batches),
    get_openapi,
)
