"""HTTP transport that serves the route table over TCP and a Unix socket.

This package handles sockets, headers and streams, and is the only one that imports httptools. The
route handlers are listed in routes.py. Anything that can block runs in a bounded thread pool, never
on the event loop.

httptools parses HTTP and asyncio provides sockets and TLS. The layer between them is our own,
because an off-the-shelf server creates a task per request and needs more event-loop iterations,
which adds noticeable latency. Writes are proposed from the event loop and their futures complete on
it, so any number of writes can be pending without occupying a thread.
"""
