"""Store data of every kind in the working directory, with the release that is on PYTHONPATH.

`save_release.py` runs this program. With arguments, it is that release's command line instead.
It uses private names only where no public call writes a command.
"""

from __future__ import annotations

import getpass
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import msgpack

from heroctl_core import CommandRejected, ControlPlane, HeroctlError
from heroctl_core.state.envelope import SCHEMA
from tests.vectors import release_content as content

RELEASE = tuple(map(int, os.environ["VECTOR_VERSION"].split(".")))
LIVE = Path("live").absolute()  # The nodes run here, and copies of their files go to SAVED.
SAVED = Path("saved").absolute()
BUCKET = LIVE / "bucket"
API = "127.0.0.1:1700"
ADDRESSES = {f"n{number}": f"127.0.0.1:{1700 + number}" for number in range(1, 7)}
CONFIRM = ("--yes", "--confirm-cluster", content.CLUSTER)
HOUR_MS = 3_600_000
FAR_MS = 4_102_444_800_000  # the year 2100
TIMEOUT_S = 60
BUSY_STATES = ("requested", "running")
EVERY_S = 1 if RELEASE >= (0, 9) else 10  # the interval of continuous backup


def hide_machine() -> None:
    """Replace the date, the host name and the user."""
    read_ns = time.time_ns
    offset_ns = int(os.environ["VECTOR_CLOCK_OFFSET_S"]) * 10**9
    time.time_ns = lambda: read_ns() + offset_ns
    time.time = lambda: time.time_ns() / 1e9
    socket.gethostname = lambda: "host"
    getpass.getuser = lambda: "operator"


def wait(check: Callable[[], Any]) -> Any:
    """Return the first true result of `check`, which may fail until then."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        with suppress(HeroctlError):
            if result := check():
                return result
        time.sleep(0.1)
    raise TimeoutError(f"the last result was {check()!r}")


def build_command(*words: object) -> list[str]:
    return [sys.executable, "-P", __file__, *map(str, words)]


def run_cli(node: str, *words: object) -> str:
    """Run a command of the release's own command line for a node, and return its output."""
    env = os.environ | {"HEROCTL_CONFIG": str(LIVE / f"{node}.yaml")}
    return subprocess.check_output(build_command(*words), env=env, text=True, timeout=TIMEOUT_S)


def submit(plane: Any, name: str, *fields: object) -> None:
    """Log a command that only a timer or a failure would write."""
    modules = [each for key, each in sys.modules.items() if key.startswith("heroctl_core.state")]
    command = next(vars(module)[name] for module in modules if name in vars(module))
    outcome = plane.submit(command(*fields)).result(TIMEOUT_S)
    assert type(outcome).__name__ == "Applied", outcome


def write_jobs(plane: Any, prefix: str) -> None:
    web = f"{prefix}-web"
    gone = f"{prefix}-gone"
    for image in ("shop/web:2.13", "shop/web:2.14"):
        plane.jobs.put(web, {"image": image, "replicas": 2}, labels={"team": "shop"})
    plane.jobs.revert(web, to=1)
    plane.jobs.put_status(web, {"running": 2})
    plane.jobs.put(f"{prefix}-größe", {"image": "g:1", "nothing": None, "share": 0.5})
    plane.jobs.put(gone, {})
    with suppress(CommandRejected):
        plane.jobs.put(gone, {"image": "refused"}, expect=0)
    plane.jobs.delete(gone)
    parts = [plane.jobs.put_command(f"{prefix}-cron", {}), plane.jobs.expectation(gone, 0)]
    plane.transaction([*parts, plane.secrets.put_command(f"{prefix}-cron", "in a transaction")])
    for name in (web, gone):
        plane.ingress.put(name, host=f"{name}.example.org", job=web, port=8080, path="/cart")
        plane.nodes.put(name, address="10.0.0.1", labels={"zone": "a"}, resources={"cpu_m": 500})
        plane.nodes.heartbeat(name, ttl_s=86_400)
    plane.ingress.delete(gone)
    submit(plane, "PutNodeState", gone, "lost", "ready", None)
    submit(plane, "ExpireNode", gone, plane.nodes.get(gone).state_ms)
    plane.nodes.put(gone, address="10.0.0.2")
    plane.nodes.delete(gone)
    if SCHEMA >= 9:
        plane.nodes.put_status(web, {"jobs": {}})
    if SCHEMA >= 10:
        route = {"host": f"{prefix}.example.org", "job": web, "path": "/", "port": 80, "tls": True}
        submit(plane, "ClaimIngress", prefix, route, None, ["*"], [])


def write_secrets(plane: Any, prefix: str) -> None:
    for name in (f"{prefix}/größe", f"{prefix}/gone"):
        plane.secrets.put(name, "an older value", metadata={"owner": "shop"})
        plane.secrets.put(name, "correct horse")
        plane.secrets.revert(name, to=1)
    plane.secrets.delete(f"{prefix}/gone")
    plane.rotation.begin()
    wait(lambda: plane.rotation.progress().is_done)


def write_permissions(plane: Any, prefix: str) -> str:
    """Write policies, roles and tokens, and return the text of the token that remains."""
    rules = [{"actions": ["read"], "effect": "allow", "name": "*", "resource": "job"}]
    for name in (f"{prefix}-gone", prefix):
        plane.acl.policies.put(name, rules)
        plane.acl.roles.put(name, [name])
        token = plane.acl.tokens.put(name, [name], roles=[name], expires_ms=FAR_MS)
    for rows in (plane.acl.tokens, plane.acl.roles, plane.acl.policies):
        rows.delete(f"{prefix}-gone")
    if prefix == "logged":  # A cluster allows this only once.
        plane.acl.bootstrap()
    return str(token.text)


def write_metrics(plane: Any, prefix: str) -> None:
    now_ms = plane.view().time_ms
    for series in ("queue_length", "gone"):
        for hours in (100, 30, 0):
            samples = [(now_ms - hours * HOUR_MS - n * 60_000, 0.25 * n) for n in range(5, 0, -1)]
            plane.metrics.append(series, samples, labels={"queue": prefix})
    plane.metrics.delete("gone")
    submit(plane, "ExpireMetrics", now_ms - 60 * HOUR_MS)


def call_extensions(plane: Any, prefix: str) -> None:
    for payload in (f"{prefix}=on", "gone=on", "gone"):
        plane.extensions["flags"].call(payload.encode())
    with suppress(CommandRejected):
        plane.extensions["flags"].call(b"")
    if SCHEMA >= 9:
        plane.extensions["flags"].call(b"empty=")
        typed = content.build_extensions()[1].bind(plane)
        for command in (1, "append", "revision", "large"):
            typed.call(command)
        with suppress(CommandRejected):
            typed.call(0)  # It divides by zero.


def write_coordination(plane: Any, prefix: str) -> None:
    """Write the settings, locks and tasks of schema 8."""
    for name in (f"{prefix}/limits", f"{prefix}/gone"):
        for value in ({"orders_per_minute": 120, "größe": None}, None):
            plane.settings.put(name, value)
        plane.settings.revert(name, to=1)
    plane.settings.delete(f"{prefix}/gone")
    with plane.lock(f"{prefix}/released"):
        pass
    for number, name in enumerate((f"{prefix}/held", f"{prefix}/broken")):
        submit(plane, "TakeLock", name, f"{prefix}{number}".encode().ljust(16), "web", 120_000, "")
    plane.locks.drop(f"{prefix}/broken", now=True)
    if SCHEMA >= 11:
        for name in (f"{prefix}/held-by-name", f"{prefix}/gone"):
            plane.locks.hold(name, holder="deploy", ttl_s=120)
        plane.locks.release(f"{prefix}/gone", holder="deploy")

    def fail(_run: object) -> None:
        raise RuntimeError("no paper")

    plane.task(prefix, "0 3 29 2 *", zone="Europe/Berlin")(fail)
    wait(lambda: plane.tasks.run(prefix))
    wait(lambda: "no paper" in repr(plane.tasks.get(prefix)))
    plane.tasks.pause(prefix)
    record = msgpack.unpackb(plane.view().get("ext-heroctl-tasks", prefix))["record"]
    submit(plane, "PutTask", "gone", record, None)
    plane.tasks.delete("gone")


def fill(plane: Any, prefix: str) -> str:
    """Write rows of every kind with every command for them, and return the text of a token."""
    write_jobs(plane, prefix)
    write_secrets(plane, prefix)
    write_metrics(plane, prefix)
    call_extensions(plane, prefix)
    if SCHEMA >= 8:
        write_coordination(plane, prefix)
    submit(plane, "PutBackupRecord", "gone", msgpack.packb({}), None)
    submit(plane, "DeleteBackupRecord", "gone", None)
    submit(plane, "StageRows", "aborted", "", [])
    submit(plane, "AbortRestore", "aborted")
    return write_permissions(plane, prefix)


def describe_point(plane: Any) -> dict[str, Any]:
    """Return the present rows, for a restore to reach. The next write has a later time."""
    view = plane.view()
    time.sleep(0.05)
    return {"revision": view.revision, "time_ms": view.time_ms, "rows": content.digest_rows(view)}


def freeze(name: str, planes: list[Any], directories: list[str], **more: object) -> None:
    """Copy directories as a crash would leave them, and save what the first node reports."""
    plane = planes[0]
    target = SAVED / name

    def copy_while_idle() -> bool:
        expected = describe_point(plane)
        time.sleep(EVERY_S + 3)  # The members and the destination catch up.
        expected["objects"] = content.read_objects(plane)
        expected["audit"] = content.to_json(plane.audit.list(limit=1000))
        expected["runs"] = content.to_json(plane.backups.runs())
        shutil.rmtree(target, ignore_errors=True)
        for directory in directories:
            copy(directory, target / directory)
        document = json.dumps(expected | more, ensure_ascii=False, indent=1, sort_keys=True)
        (target / "expected.json").write_text(document + "\n", encoding="utf-8")
        return all(each.view().revision == expected["revision"] for each in planes)

    wait(copy_while_idle)


def copy(directory: str, target: Path) -> None:
    ignore = shutil.ignore_patterns("*.sock")
    shutil.copytree(LIVE / directory, target, symlinks=True, ignore=ignore)


def write_config(name: str, peers: tuple[str, ...], **cluster: object) -> Path:
    backup = {
        "enabled": True,
        "schedule": "0 0 29 2 *",
        "storage": [{"type": "local", "name": "near", "path": str(BUCKET)}],
        "encryption_key_file": str(LIVE / "key"),
    }
    if SCHEMA >= 8:
        backup["continuous"] = {"every_s": EVERY_S}
    config = {
        "cluster": {"name": content.CLUSTER, **cluster},
        "node": {"name": name, "data_dir": str(LIVE / name)},
        "raft": {"listen": ADDRESSES[name], "peers": {peer: ADDRESSES[peer] for peer in peers}},
        "backup": backup,
    }
    (path := LIVE / f"{name}.yaml").write_text(json.dumps(config))
    return path


@contextmanager
def run_members(*names: str) -> Iterator[list[Any]]:
    """Run the nodes whose configurations have been written."""

    def open_member(name: str) -> ControlPlane:
        extensions = content.build_extensions()
        return ControlPlane.open(LIVE / f"{name}.yaml", socket=True, extensions=extensions)

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        yield [stack.enter_context(plane) for plane in pool.map(open_member, names)]


def wait_for_backups(plane: Any) -> None:
    """Wait for the backup that a new cluster starts, which would make another one fail."""
    wait(lambda: {run.state.value for run in plane.backups.runs()}.isdisjoint(BUSY_STATES))


def back_up(plane: Any, node: str) -> None:
    wait_for_backups(plane)
    run_cli(node, "backup", "run")


def write_raft_snapshot(plane: Any) -> None:
    runtime = plane._runtime
    before = runtime.node.log.dump
    runtime.call(runtime.node.begin_dump).result(TIMEOUT_S)
    wait(lambda: runtime.node.log.dump != before)


def save_cluster() -> None:
    """Save three members and their destination, after an online restore and a member's removal."""
    BUCKET.mkdir()
    for name in content.MEMBERS:
        write_config(name, content.MEMBERS, bootstrap_expect=3)
    write_config("n4", (*content.MEMBERS, "n4"))
    with run_members(*content.MEMBERS) as planes:
        plane = planes[0]
        wait(lambda: plane.jobs.put("first", {}))
        wait(lambda: [run for run in plane.backups.runs() if run.state.value == "done"])
        tokens = [fill(plane, "dumped")]
        points = [describe_point(plane)]
        for each in planes:
            write_raft_snapshot(each)
        plane.snapshot.save(LIVE / "saved.tar.gz")
        plane.jobs.put("undone", {})
        time.sleep(EVERY_S + 3)  # A change segment has the write that the restore undoes.
        run_cli("n1", "snapshot", "restore", LIVE / "saved.tar.gz", "--online", *CONFIRM)
        back_up(plane, "n1")
        with run_members("n4"):
            wait(lambda: [member.voter for member in plane.members.list()] == [True] * 4)
        plane.members.remove("n4")
        plane.members.transfer_leader()
        tokens.append(fill(plane, "logged"))
        if SCHEMA >= 9:
            plane.shared_config.share({"backup": {"retention_days": 9}})
        points.append(describe_point(plane))
        plane.jobs.put("last", {})
        if SCHEMA < 8:  # Without continuous backup, only a snapshot has the last write.
            back_up(plane, "n1")
            points = []
        directories = [*content.MEMBERS, "bucket"]
        freeze("cluster", planes, directories, tokens=tokens, points=points, schema=SCHEMA)


def save_restored() -> None:
    """Save the node that has replaced the lost cluster, and the destination with both timelines."""
    write_config("n5", ("n5",))
    run_cli("n5", "snapshot", "restore", "--latest", *CONFIRM)
    with run_members("n5") as planes:
        plane = planes[0]
        wait(lambda: plane.jobs.put("restored", {}))
        run_cli("n5", "cluster", "resume", "--others-destroyed")
        back_up(plane, "n5")
        freeze("restored", planes, ["n5", "bucket"])


def save_jobs() -> None:
    """Save a node that schedules a job, with the files of its agent and of an ingress writer."""
    from heroctl_core.orchestration import Scheduler

    path = write_config("n6", ("n6",), bootstrap_expect=1)
    config = json.loads(path.read_text())
    config |= {"api": {"listen": API}, "backup": {"encryption_key_file": str(LIVE / "key")}}
    path.write_text(json.dumps(config))
    with ControlPlane.open(path, socket=True, bootstrap=True) as plane, Scheduler(plane):
        plane.secrets.put("shop", "correct horse", metadata={"jobs": "shop"})
        write_metrics(plane, "shop")
        with run_job(plane):
            freeze("jobs", [plane], ["n6", "agent", "proxy"])


@contextmanager
def run_job(plane: Any) -> Iterator[None]:
    """Let an agent run a job with a volume, and an ingress writer route to it."""
    token = run_cli("n6", "agent", "token", "m1", "--address=127.0.0.1").strip()
    env = {"HEROCTL_ADDR": f"http://{API}", "HEROCTL_TOKEN": token, "PATH": os.defpath}
    env["HEROCTL_JOB_USER"] = str(os.geteuid())
    options = ("--machine=m1", "--driver=process", f"--data-dir={LIVE}/agent", "--ports=1710-1719")
    script = 'echo kept > "$VOLUME_DATA/file"; echo started; exec python3 -m http.server '
    script += '--bind "$BIND_ADDRESS" "$PORT_HTTP" >/dev/null 2>&1'
    spec = {
        "run_by": "heroctl",
        "command": ["sh", "-c", script],
        "machines": ["m1"],
        "ports": {"http": 8080},
        "health": {"port": "http", "path": "/"},
        "update": {"min_healthy_s": 0},
        "secrets": {"PASSWORD": "shop"},
        "volumes": [{"name": "data", "path": "/data"}],
    }
    (LIVE / "proxy").mkdir()
    routes = LIVE / "proxy" / "routes"

    def is_routed() -> bool:
        run_cli("n6", "ingress", "write", "caddy", routes, "--once", "--reload=true")
        return "127.0.0.1:171" in routes.read_text()

    with subprocess.Popen(build_command("agent", *options), env=os.environ | env) as agent:
        try:
            plane.jobs.put("shop", spec)
            plane.ingress.put("shop", host="shop.example.org", job="shop", port=8080)
            wait(is_routed)
            yield
        finally:
            agent.kill()
            for pid_file in LIVE.glob("agent/processes/*/pid"):
                os.killpg(int(pid_file.read_text()), signal.SIGKILL)


def save_standalone() -> None:
    """Save an embedded node without peers."""
    extensions = content.build_extensions()
    data_dir = LIVE / "data"
    with ControlPlane.open(
        data_dir=data_dir, key_file=LIVE / "key", extensions=extensions
    ) as plane:
        tokens = [fill(plane, "dumped")]
        write_raft_snapshot(plane)
        tokens.append(fill(plane, "logged"))
        freeze("standalone", [plane], ["data"], tokens=tokens)


def save_recovering() -> None:
    """Save a node with `recover=True` while it runs, and its destination after it has closed."""
    shutil.rmtree(BUCKET)
    BUCKET.mkdir()
    memory = bytearray()
    extensions = content.build_extensions()
    if RELEASE >= (0, 12):
        extensions.append(content.build_hooks(memory))
    for deploy in ("first", "second"):  # The second one recovers automatically.
        shutil.rmtree(LIVE / "data")
        with ControlPlane.open(
            data_dir=LIVE / "data",
            key_file=LIVE / "key",
            backup={"storage": str(BUCKET), "continuous": {"every_s": EVERY_S}},
            recover=True,
            extensions=extensions,
        ) as plane:
            memory += f"{deploy};".encode()
            wait(lambda: [run for run in plane.backups.runs() if run.state.value == "done"])
            wait_for_backups(plane)
            plane.backups.run()
            if deploy == "first":
                tokens = [fill(plane, deploy)]
            else:  # It would have to wait for locks.
                write_jobs(plane, deploy)
                call_extensions(plane, deploy)
            wait(lambda: list(BUCKET.glob("claims/*.alive")))
            data = memory.decode() if RELEASE >= (0, 12) else None
            freeze("recovering", [plane], ["data", "bucket"], tokens=tokens, hooks_data=data)
    copy("bucket", SAVED / "recovering" / "closed-bucket")


def main() -> None:
    hide_machine()
    if sys.argv[1:]:
        import_module("heroctl_cli.main").main()
        return
    LIVE.mkdir()
    content.write_key_file(LIVE)
    if SCHEMA >= 9:
        save_jobs()
    save_standalone()
    save_cluster()
    save_restored()
    if RELEASE >= (0, 9):
        save_recovering()


if __name__ == "__main__":
    main()
