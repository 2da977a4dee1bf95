"""Customers of the shop, and the accounting of their requests and tasks without asking HeroCtl."""

from __future__ import annotations

import http.client
import itertools
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.harness.polling import DEADLINE_S, wait
from tests.harness.servers.proxies import LOOPBACK

HOST = "shop.test"
POLL_S = 0.25
_PAUSE_S = 0.01  # between a customer's requests


@dataclass(frozen=True, slots=True)
class OrderEvent:
    """A response (`queued`, `declined` or `failed`), or a task that `started` or `finished`."""

    kind: str
    order: str
    machine: str = ""
    version: str = ""
    error: str = ""


def place_order(port: int, order: str) -> OrderEvent:
    """Send a POST, because nginx would repeat a GET that a replica has dropped."""
    try:
        with closing(http.client.HTTPConnection(LOOPBACK, port, DEADLINE_S)) as connection:
            connection.request("POST", f"/orders/{order}", headers={"Host": HOST})
            response = connection.getresponse()
            body = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return OrderEvent("failed", order, error=repr(error))
    if response.status != 200:
        return OrderEvent("failed", order, error=f"status {response.status}")
    kind, machine, version = body.split()
    return OrderEvent(kind, order, machine, version)


class ShopTraffic:
    """The responses that customers received, and the log that the tasks write."""

    def __init__(self, task_log: Path) -> None:
        self.task_log = task_log
        task_log.touch()
        self._responses: list[OrderEvent] = []
        self._audited_count = 0
        self._numbers = itertools.count()
        self._answered_by_port: dict[int, int] = {}  # the number of each customer's last order

    @contextmanager
    def run_customer(self, port: int) -> Iterator[None]:
        """Keep one request in flight through the proxy at `port` during the block."""
        is_over = threading.Event()

        def send() -> None:
            while not is_over.wait(_PAUSE_S):
                number = next(self._numbers)
                self._responses.append(place_order(port, str(number)))
                self._answered_by_port[port] = number

        self._answered_by_port[port] = -1
        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
            del self._answered_by_port[port]

    def start_slow_task(self) -> OrderEvent:
        """Start a task that ends only after its worker has been told to stop."""
        response = place_order(min(self._answered_by_port), f"slow-{next(self._numbers)}")
        assert response.kind == "queued", response
        self._responses.append(response)

        def find_start() -> OrderEvent | None:
            return next((e for e in self._read_tasks("started") if e.order == response.order), None)

        return wait(find_start, every_s=POLL_S)

    def wait_for_web(self, version: str, machines: set[str]) -> None:
        """Wait until each of `machines` has queued another order in `version`."""
        first = len(self._responses)
        expected = {("queued", name, version) for name in machines}
        wait(
            lambda: expected <= {(e.kind, e.machine, e.version) for e in self._responses[first:]},
            every_s=POLL_S,
        )

    def wait_for_workers(self, version: str, count: int) -> set[str]:
        """Wait until `count` machines have started another task in `version`, and return them."""
        first = len(self._read_tasks("started"))

        def find_machines() -> set[str] | None:
            names = {e.machine for e in self._read_tasks("started")[first:] if e.version == version}
            return names if len(names) == count else None

        return wait(find_machines, every_s=POLL_S)

    def audit(
        self, *, redis_was_down: bool = False, crashed: str | None = None, lost_tasks_max: int = 0
    ) -> None:
        """Require that each order since the last audit was queued, and its task ran exactly once.

        Args:
            redis_was_down: Whether the shop may have declined orders.
            crashed: A machine that lost power, with its running tasks and requests in flight.
            lost_tasks_max: How many tasks the workers may have taken from Redis and then lost.
        """
        responses = self._take_responses()
        failed = [each for each in responses if each.kind == "failed"]
        assert len(failed) <= (len(self._answered_by_port) if crashed else 0), failed
        declined = [each for each in responses if each.kind == "declined"]
        assert redis_was_down or not declined, declined
        queued = {each.order for each in responses if each.kind == "queued"}

        def list_starts() -> list[OrderEvent]:
            return [each for each in self._read_tasks("started") if each.order in queued]

        def find_unfinished() -> set[str]:
            return queued - {each.order for each in self._read_tasks("finished")}

        def have_tasks_finished() -> bool:
            must_finish = {each.order for each in list_starts() if each.machine != crashed}
            unfinished = find_unfinished()
            return len(unfinished) <= lost_tasks_max and not unfinished & must_finish

        try:
            wait(have_tasks_finished, every_s=POLL_S)
        finally:
            print(Counter(each.kind for each in responses), "unfinished:", *find_unfinished())
        starts = Counter(each.order for each in list_starts())
        repeated = [order for order, count in starts.items() if count > 1]
        assert redis_was_down or not repeated, repeated

    def _take_responses(self) -> list[OrderEvent]:
        """Wait for the requests in flight, and return the responses that are not audited yet."""
        number = next(self._numbers)
        wait(lambda: min(self._answered_by_port.values()) > number, every_s=POLL_S)
        responses = self._responses[self._audited_count :]
        self._audited_count += len(responses)
        return responses

    def _read_tasks(self, kind: str) -> list[OrderEvent]:
        *lines, _incomplete = self.task_log.read_text().split("\n")
        return [OrderEvent(*line.split()) for line in lines if line.startswith(kind)]
