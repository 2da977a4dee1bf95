"""Check a server's certificate as a strict client does, without a socket."""

from __future__ import annotations

import ssl


def connect_strictly(server: ssl.SSLContext, ca: bytes, host: str) -> bytes | None:
    """Run a handshake with the checks of Python 3.13, and return the server's certificate."""
    context = ssl.create_default_context(cadata=ca.decode())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    for end in [client, server.wrap_bio(to_server, to_client, server_side=True)] * 2:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            pass
    return client.getpeercert(binary_form=True)
