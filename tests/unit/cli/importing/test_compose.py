"""Which Compose services become jobs, how their variables are resolved, and the summary."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.importing.compose_service import RUNS_ONCE
from tests.harness.samples import compose_project

SECRET = "s3cr3tXq9"


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ("volumes: ['./data:/data']", "not ./data:/data"),
        ("volumes: [/data]", "not /data"),
        ("volumes: ['data:/data:ro']", "only writable named volumes"),
        ("volumes: [{type: bind, source: data, target: /data}]", "only writable named volumes"),
        ("volumes: [{type: volume, source: data, target: /d, read_only: true}]", "only writable"),
        ("restart: no", "it runs once"),
        ("restart: on-failure:3", "it runs once"),
        ("deploy: {restart_policy: {condition: none}}", "it runs once"),
        ("deploy: {mode: replicated-job}", "it runs once"),
        ("user: '1000', secrets: [a]", "jobs do not support user, secrets"),
        ("env_file: a.env", "a.env does not exist"),
        ("env_file: [{path: a.env, format: raw}]", "the format of a.env"),
        ("extends: web", "docker compose config --no-interpolate"),
        ("environment: {discovery.type: single-node}", "cannot set the variable discovery.type"),
        ("environment: {DB_PASSWORD: $NO_VALUE}", "NO_VALUE is not set"),
        ("environment: {A: '${NO_VALUE:?set it}'}", "required variable NO_VALUE"),
        ("environment: {A: '${HEROCTL_TOKEN:?}'}", "required variable HEROCTL_TOKEN"),
        ("environment: {A: '${'}", "never closed"),
        ("command: run $DB_PASSWORD", "would store DB_PASSWORD unencrypted"),
        ("command: npm install && npm start", "write it as a list"),
        (r"""command: 'sh -c "grep a\.b"'""", "write it as a list"),
        ("ports: ['53:53/udp']", "not 53:53/udp"),
    ],
)
def test_service_that_cannot_run_as_written_is_left_out(
    cli: Any, monkeypatch: pytest.MonkeyPatch, service: str, reason: str
) -> None:
    monkeypatch.setenv("DB_PASSWORD", SECRET)
    monkeypatch.setenv("HEROCTL_TOKEN", SECRET)
    text = f"services: {{odd: {{image: a, {service}}}, web: {{image: b}}}}"
    done = cli("import", "-", "--machine", "m", "-o", "json", stdin=text)
    assert [document["name"] for document in json.loads(done.out)] == ["web"]
    assert "not imported: service odd: " in done.err and reason in done.err
    assert SECRET not in done.err


@pytest.mark.parametrize(
    ("service", "is_imported"),
    [
        ("a: {image: a, command: ./manage.py loaddata demo}", False),
        ("a: {image: a, command: [rails, 'db:migrate']}", False),
        ("a: {image: shop/migrations}", False),
        ("db_seed: {image: a}", False),
        ("a: {image: a, command: [sh, -c, 'wait-for db && alembic upgrade head']}", False),
        ("db_seed: {image: a, restart: always}", True),
        ("a: {image: a, command: [sh, -c, './manage.py migrate && celery worker']}", True),
        ("a: {image: a, command: celery worker -Q migrations}", True),
        ("a: {image: a, command: dumb-init php bootstrap.php}", True),
        ("a: {image: a, command: /sbin/init}", True),
        ("password-reset-mailer: {image: a}", True),
        ("a: {image: a, command: migrate-and-serve, expose: [80]}", True),
        ("a: {image: 'seed/a:init', command: worker --init-file /etc/seedbox}", True),
    ],
)
def test_one_time_command_without_a_restart_policy_is_left_out(
    cli: Any, service: str, is_imported: bool
) -> None:
    done = cli("import", "-", stdin=f"services: {{{service}}}")
    assert (done.code == 0) == is_imported
    assert ("add restart: always" in done.err) != is_imported


@pytest.mark.parametrize(
    ("command", "is_imported"),
    [("-c fsync=on", False), ("postgres -p 1", False), ("[sh, -c, ./dump-hourly]", True)],
)
def test_database_image_needs_a_volume_only_as_a_server(
    cli: Any, command: str, is_imported: bool
) -> None:
    done = cli("import", "-", stdin=f"services: {{a: {{image: postgres, command: {command}}}}}")
    assert (done.code == 0) == is_imported and "without a volume" in done.err


def test_summary_comes_last_and_states_each_fact_once(cli: Any) -> None:
    text = """
services:
  a: &plain {image: a, restart: always, container_name: x, networks: [n]}
  b: *plain
  c: &shared {image: a, volumes: ["files:/files"]}
  d: *shared
  migrate: {image: a}
  web: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
"""
    assert cli("import", "-", "--machine", "m", stdin=text).err.splitlines()[1:] == [
        "imported 2 of 6 services: a, b",
        "warning: not imported: services c, d: jobs cannot share the volume files",
        f"warning: not imported: service migrate: {RUNS_ONCE}",
        "warning: not imported: service web: it must wait for migrate to complete",
        "warning: keys without effect on a job: container_name, networks",
        "warning: jobs cannot reach each other by their service names",
    ]


def test_variables_are_resolved_as_compose_does(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The system tests check the same expectations against Compose itself."""
    for name, value in compose_project.ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    assert cli("import", compose_project.write(tmp_path), "--to", tmp_path / "out").code == 0
    assert compose_project.read_spec(tmp_path / "out") == compose_project.SPEC


def test_every_value_from_outside_the_file_becomes_a_secret(
    cli: Any, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_SHELL", SECRET)
    write(".env", f"SHOP_PW={SECRET}\n")
    write("web.env", f"FILE={SECRET}\nPORT={SECRET}\n")
    text = """
services:
  web:
    image: a
    env_file: web.env
    environment:
      SHOP_SHELL:
      PART: a/${SHOP_NONE:-$SHOP_PW}
      PORT: 8080
      DEFAULT: ${SHOP_NONE:-1}${SHOP_PW:+2}$$SHOP_PW
"""
    done = cli("import", write("compose.yaml", text), "-o", "json")
    spec = json.loads(done.out)[-1]["spec"]
    assert spec["env"] == {"PORT": "8080", "DEFAULT": "12$SHOP_PW"}
    assert set(spec["secrets"]) == {"FILE", "SHOP_SHELL", "PART"}
    assert SECRET not in done.out + done.err


@pytest.mark.parametrize("command", ["run --pw=$SHOP_PW", "[run, '${SHOP_NONE:-$SHOP_PW}']"])
def test_command_with_a_value_from_outside_is_left_out(cli: Any, write: Any, command: str) -> None:
    write(".env", f"SHOP_PW={SECRET}\n")
    text = "services:\n  a:\n    image: a\n    environment: [SHOP_PW]\n    command: "
    done = cli("import", write("compose.yaml", text + command))
    assert done.code == 2 and "would store SHOP_PW unencrypted" in done.err
    assert SECRET not in done.out + done.err
    assert cli("import", write("compose.yaml", text + "sh -c 'run $$SHOP_PW'")).code == 0


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (f"A=a${SECRET}", "a value in a.env refers to a variable that is not set"),
        (f'A="{SECRET}', "line 1 of a.env has a quote that is never closed"),
        (f'A="{SECRET}\\n"', "A has several lines"),
        (f"A:{SECRET}=1", "cannot set the variable of its env_file"),
    ],
)
def test_unusable_env_file_is_refused(cli: Any, write: Any, line: str, message: str) -> None:
    write("a.env", line)
    done = cli("import", write("compose.yaml", "services: {a: {image: a, env_file: a.env}}"))
    assert done.code == 2 and message in done.err and SECRET not in done.err


def test_value_of_a_secret_variable_stays_secret(cli: Any, write: Any) -> None:
    write(".env", f"DB_PASSWORD={SECRET}\nLOGIN=shop/$DB_PASSWORD\n")
    done = cli("import", write("compose.yaml", "services: {a: {image: a, environment: [LOGIN]}}"))
    assert "name: a/LOGIN" in done.out and SECRET not in done.out + done.err
    assert "taken from the environment or .env: DB_PASSWORD, LOGIN" in done.err


def test_variable_that_is_missing_in_the_env_file_is_not_silently_empty(
    cli: Any, write: Any
) -> None:
    write(".env", "DB_PASSWORD=${SHOP_VAULT}\nPART=a$SHOP_REST\nTEXT=${PART}\n")
    text = """
services:
  db: {image: a, environment: [DB_PASSWORD]}
  web: {image: a, environment: {A: "${TEXT:-x}"}}
"""
    done = cli("import", write("compose.yaml", text))
    assert "not imported: service db: the variable DB_PASSWORD refers to a variable" in done.err
    assert "not imported: service web: the variable TEXT refers to a variable" in done.err
    assert "SHOP_" not in done.err, "the text after a dollar sign can be part of a password"


def test_error_in_the_env_file_names_its_variable(cli: Any, write: Any) -> None:
    write(".env", "A=${\n")
    assert "A in .env: " in cli("import", write("compose.yaml", "services: {a: {image: a}}")).err


@pytest.mark.parametrize(("header", "name"), [("", "myshop_1"), ("name: ${NO_VALUE:-x}\n", "x")])
def test_project_name_is_a_variable(cli: Any, tmp_path: Path, header: str, name: str) -> None:
    (file := tmp_path / "_My Shop_1" / "compose.yaml").parent.mkdir()
    file.write_text(header + "services: {a: {image: a, environment: {A: $COMPOSE_PROJECT_NAME}}}")
    assert json.loads(cli("import", file, "-o", "json").out)[0]["spec"]["env"] == {"A": name}


def test_override_file_is_reported(cli: Any, write: Any) -> None:
    write("compose.override.yml", "services: {a: {volumes: ['./data:/data']}}")
    text = "services: {a: {image: a}}"
    line = "not imported: compose.override.yml: "
    assert line in cli("import", write("compose.yaml", text)).err
    assert line not in cli("import", write("merged.yaml", text)).err


def test_data_that_depends_on_the_container_is_reported(cli: Any) -> None:
    text = """
services:
  db: {image: "postgres:16"}
  kept: {image: "postgres:16", volumes: ["db:/data"]}
  metrics: {image: prom/postgres-exporter}
  queue: {image: rabbitmq, hostname: queue, volumes: ["queue:/var/lib/rabbitmq"]}
"""
    done = cli("import", "-", "--machine", "m", stdin=text)
    assert "not imported: service db: without a volume, its data would be lost" in done.err
    assert "imported 2 of 4 services: kept, metrics" in done.err
    assert "not imported: service queue: RabbitMQ finds its data by its host name" in done.err
