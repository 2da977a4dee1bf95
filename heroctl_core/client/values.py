"""Read a selection of secrets and settings from one revision."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ..errors import HeroctlError, NotApplied, NotFound

if TYPE_CHECKING:
    from .blocking.client import Client


def fetch_value_documents(
    client: Client, selection: Mapping[str, Sequence[str]]
) -> Sequence[Mapping[str, Any]]:
    """Return the documents for `selection`, which is the body of POST /v1/values.

    Raises:
        NotApplied: The node is too old for this request, or there is no quorum.
        HeroctlError: The node cannot show a stored value exactly.
    """
    try:
        response = client.request("POST", "/v1/values", body=selection)
    except NotFound as error:
        message = "the node is too old to read values from one revision"
        raise NotApplied(message, hint="upgrade the nodes") from error
    documents: Sequence[Mapping[str, Any]] = response.body["items"]
    for document in documents:
        if problem := document["meta"].get("problem"):
            raise HeroctlError(f"{document['kind']} {document['name']}: {problem}")
    return documents
