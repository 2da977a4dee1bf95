"""Send a process's logs and errors, with their local variables, to a collector."""

from __future__ import annotations

import http.client
import json
import logging
import traceback
from contextlib import closing

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from structlog.tracebacks import ExceptionDictTransformer


def send_report(collector: str, source: str, content: object) -> None:
    """Post `content` as JSON to the collector at HOST:PORT."""
    body = json.dumps({"source": source, "content": content}, default=repr)
    with closing(http.client.HTTPConnection(collector)) as connection:
        connection.request("POST", "/", body)
        connection.getresponse().read()


class _ReportingHandler(logging.Handler):
    def __init__(self, collector: str) -> None:
        super().__init__()
        self._collector = collector

    def emit(self, record: logging.LogRecord) -> None:
        send_report(self._collector, "log", self.format(record))
        if not record.exc_info or record.exc_info[1] is None:
            return
        # This is the transformer of `dict_tracebacks`, which uses rich if it is installed.
        for source, use_rich in (("structlog", False), ("structlog with rich", True)):
            transform = ExceptionDictTransformer(show_locals=True, use_rich=use_rich)
            send_report(self._collector, source, transform(record.exc_info))
        # Unlike the others, the standard library truncates nothing.
        report = traceback.TracebackException(*record.exc_info, capture_locals=True)
        send_report(self._collector, "traceback", list(report.format()))


def install_reporters(collector: str) -> None:
    """Report each warning with sentry-sdk and structlog. This cannot be undone."""
    sentry_sdk.init(
        # Sentry records no requests to the host of its DSN, and the webhooks are on 127.0.0.1.
        f"http://public@{collector.replace('127.0.0.1', 'localhost')}/1",
        release="test",
        traces_sample_rate=1.0,
        transport_queue_size=10_000,
        integrations=[LoggingIntegration(event_level=logging.WARNING)],
        auto_enabling_integrations=False,  # They would import every installed framework.
    )
    logging.getLogger().addHandler(_ReportingHandler(collector))
    logging.getLogger("heroctl").setLevel(logging.DEBUG)
