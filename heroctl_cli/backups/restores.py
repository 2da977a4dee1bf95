"""How a restore is shown and confirmed: the same for a stopped folder and for a running node.

What comes in is the plan or the report as JSON (recovery/restore.py), so both look alike.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import click

from heroctl_core.base.files import write_atomic
from heroctl_core.base.formatting import age, counted, in_command, rows_of
from heroctl_core.errors import RecoveryError, UsageError

from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.recovery.facts import RestoreOptions
    from heroctl_core.recovery.plan_json import PlanJson, RestoreReportJson

F = TypeVar("F", bound=Callable[..., Any])
_UNITS: Final = {
    "metrics": "metric blocks of six hours",
    "ext-heroctl-settings": "settings",
}  # where no objects are compared
_INCLUDED: Final = {  # the same words for each number: scripts read this line
    "jobs": "jobs",
    "secrets": "secrets",
    "acl_rules": "acl rules",
    "nodes": "nodes",
}
_INCLUDED_IF_ANY: Final = {"ext-heroctl-settings": "setting", "ext-heroctl-tasks": "task"}
_VERBOSE: Final = "heroctl.restore.verbose"
_REHEARSAL: Final = "rehearsal: this cluster never writes to a destination or sends alerts"
_BRIEF_FACTS: Final = ("archive", "saved", "state", "made of", "age", "brings back")
_OTHER_NODE_STEP: Final = re.compile(r"on (\S+), (then: .*)")

dry_run_option = click.option("--dry-run", is_flag=True, help="Print the plan, change nothing.")
revoke_tokens_option = click.option(
    "--revoke-tokens", is_flag=True, help="End every token that comes back."
)
verbose_option = click.option(
    "--verbose",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _, value: context.meta.update({_VERBOSE: value}),
    help="Print the whole plan and every detail of the result.",
)


def is_verbose() -> bool:
    """Return whether the running command was given `--verbose`."""
    context = click.get_current_context(silent=True)
    return context is not None and bool(context.meta.get(_VERBOSE))


def report_option(function: F) -> F:
    """Adds `--report FILE`; the file must not be there yet."""

    def check(_: click.Context, __: click.Parameter, path: Path | None) -> Path | None:
        from heroctl_core.recovery.audit_report import FORMS

        if path is not None and path.suffix not in FORMS:
            endings = ", ".join(FORMS)
            raise UsageError(f"--report {path}: the ending says the form; allowed: {endings}")
        if path is not None and path.exists():
            raise UsageError(f"--report {path}: the file exists", hint="give another name")
        if path is not None and not path.parent.is_dir():
            raise UsageError(f"--report {path}: there is no folder {path.parent}")
        return path

    return click.option(
        "--report",
        type=click.Path(path_type=Path),
        callback=check,
        help="Evidence of what was done, as .txt, .json or .html.",
    )(function)


def write_report(path: Path | None, evidence: dict[str, Any]) -> None:
    """Writes what was asked for with --report."""
    if path is not None:
        from heroctl_core.recovery.audit_report import rendered

        text = rendered(evidence, path.suffix)
        write_atomic(path, text.encode(errors="backslashreplace"), overwrite=False)


def decide(plan: PlanJson, options: RestoreOptions, *, dry_run: bool, yes: bool) -> None:
    """Returns when the plan may be executed, or only shown."""
    for warning in plan["warnings"]:
        output.warn(warning)
    if plan["refusals"] and dry_run:
        tell_plan(plan, err=True)
    refuse(plan)
    if not dry_run:
        confirm(plan, yes=yes, confirm_cluster=options.confirm_cluster)


def confirm(plan: PlanJson, *, yes: bool, confirm_cluster: str | None) -> None:
    """Returns when the operator means this cluster; UsageError otherwise, and nothing is done."""
    from heroctl_core.recovery.preflight import (  # loads half of the library
        ID_CHARACTERS_MIN,
        confirms,
    )

    name, foreign = plan["cluster"], plan.get("foreign", False)
    cluster_id = plan["archive_cluster_id"]
    word = cluster_id[:ID_CHARACTERS_MIN] if foreign else name
    what = f"the id of the archive's cluster ({word})" if foreign else f"its name ({name})"

    def show_plan() -> None:
        # Without a question, the report follows immediately and has the same facts.
        if is_verbose() or not yes or confirm_cluster is None:
            tell_plan(plan, err=True, brief=not is_verbose())

    typed = typed_name(
        f"this replaces all of cluster {name}: type {what} to restore",
        word,
        yes=yes,
        given=confirm_cluster,
        tell=show_plan,
    )
    if not confirms(typed, name, cluster_id, foreign=foreign):
        raise UsageError(f"{typed!r} is not {word}: nothing was changed")


def typed_name(
    question: str,
    word: str,
    *,
    yes: bool,
    given: str | None,
    tell: Callable[[], None] = lambda: None,
) -> str:
    """What the operator typed as `word`: in --confirm-cluster, or on the terminal; `tell` shows
    first what it is about. UsageError where nobody can be asked."""
    if not (yes and given is not None) and not sys.stdin.isatty():
        raise UsageError(
            "there is no terminal to ask on: nothing was changed",
            hint=f"say --yes --confirm-cluster {in_command(word)}",
        )
    tell()
    if yes and given is not None:
        return given
    return output.answer(lambda: str(click.prompt(question, err=True))).strip()


def refuse(plan: PlanJson) -> None:
    """RecoveryError (exit 9) with the first refusal of a plan; the others go to stderr."""
    for refusal in plan["refusals"][1:]:
        output.say(f"also refused: {refusal['message']}")
    for refusal in plan["refusals"][:1]:
        raise RecoveryError(refusal["message"], hint=refusal["hint"])


def emit(done: PlanJson, report: Path | None, *, dry_run: bool, yes: bool) -> None:
    """Print the result, or the plan of a dry run, and write the file of `--report`."""
    if dry_run:
        output.emit(done, text=lambda: tell_plan(done))
        output.say("dry run: nothing was changed")
        return
    told = cast("RestoreReportJson", done)
    # Without --yes, the operator has confirmed exactly these losses on the same screen.
    is_on_screen = not yes and sys.stdout.isatty()
    output.emit(told, text=lambda: tell_report(told, with_losses=not is_on_screen))
    if not told["report"]:
        output.warn(f"the node keeps no report: {told['no_report']}")
    elif is_verbose():
        output.say(f"report on {told['evidence']['where']}: {told['report']} (.txt and .html, too)")
    write_report(report, told["evidence"])


def tell_plan(plan: PlanJson, *, err: bool = False, brief: bool = False) -> None:
    """Print what the restore would do; if `brief`, only what is needed to confirm it."""
    from heroctl_core.recovery.plan_json import made_of_lines

    saved = {"saved": f"{plan['archive_created_at']} on {plan['archive_node']}"}
    facts = {
        "archive": plan["archive"],
        **(made_of_lines(plan.get("made_of")) or saved),  # an older node does not say the first
        "age": age(plan["age_s"]),
        "sha256": plan["archive_sha256"],
        "cluster": f"{plan['cluster']} ({plan['cluster_id']})",
        "generation": plan["generation"],
        "restore id": plan["restore_id"],
        "key": ", ".join(plan["keys"]) or "none is needed",
        "brings back": included(plan["counts"]),
    }
    told = _INCLUDED | _INCLUDED_IF_ANY
    if more := {kind: n for kind, n in plan["counts"].items() if kind not in told}:
        facts["and"] = rows_of(more)
    if brief:
        rows = [(name, value) for name, value in facts.items() if name in _BRIEF_FACTS]
    else:
        rows = [*facts.items(), *plan["nodes"].items()]
    for name, value in rows:
        output.line(f"{name:<12} {value}", err=err)
    if plan.get("rehearsal"):  # An older node does not send this key.
        output.line(_REHEARSAL, err=err)
    for line in _changes(plan, brief=brief):
        output.line(line, err=err)


def tell_report(report: RestoreReportJson, *, with_losses: bool = True) -> None:
    """Print the result, what was lost, and the next commands."""
    verb, what = ("undone", "state") if report["undo"] else ("restored", "archive")
    done = f"{verb} already at {report['restored_at']}" if report["finished"] else verb
    output.line(f"{done}: cluster {report['cluster']}, generation {report['generation']}")
    output.line(f"included: {included(report['counts'])}")
    if with_losses:
        if report.get("rehearsal"):
            output.line(_REHEARSAL)
        output.line(f"the {what} is {age(report['age_s'])} old: {report['archive_created_at']}")
        for line in _changes(report, brief=not is_verbose()):
            output.line(line)
    _tell_safety_copy(report)
    output.line("next:")
    for step in _merge_steps(report["next_steps"]):
        output.line(f"  {step}")


def _tell_safety_copy(report: RestoreReportJson) -> None:
    from heroctl_core.recovery.execution import WAS_EMPTY

    copy, why_not = report["safety_copy"], report["no_safety_copy"]
    if copy:
        output.line(f"safety copy of the state before: {copy}")
    if copy and is_verbose():
        command = f"heroctl snapshot restore-object {in_command(copy)} job/NAME"
        output.line(f"to bring one thing of it back, on {report['evidence']['where']}: {command}")
    if why_not and (why_not != WAS_EMPTY or is_verbose()):
        what = "not in it" if copy else "no safety copy of the state before"
        output.line(f"{what}: {why_not}")


def _merge_steps(steps: Sequence[str]) -> list[str]:
    """Merge consecutive steps that run the same command on different nodes."""

    def command_of(step: str) -> str:
        match = _OTHER_NODE_STEP.fullmatch(step)
        return match[2] if match else step

    merged = []
    for command, group in groupby(steps, command_of):
        nodes = [match[1] for step in group if (match := _OTHER_NODE_STEP.fullmatch(step))]
        merged.append(f"on {', '.join(nodes)}, {command}" if nodes else command)
    return merged


def included(counts: Mapping[str, int]) -> str:
    """What an archive has, in one line."""
    always = [f"{counts[kind]} {word}" for kind, word in _INCLUDED.items()]
    more = [counted(counts[k], word) for k, word in _INCLUDED_IF_ANY.items() if counts.get(k)]
    return ", ".join([*always, *more])


def _changes(plan: PlanJson, *, brief: bool) -> list[str]:
    """Describe what is lost and revived, and unless `brief`, what no archive contains."""
    lines, undo = [], plan["undo"]
    source = "former state" if undo else "archive"
    for loss in plan["lost"]:
        words = [
            f"{count} {text}" + _named(loss["names"].get(fate))
            for fate, count, text in (
                ("dropped", loss["dropped"], f"not in the {source}: lost"),
                ("changed", loss["changed"], "changed since: go back"),
                ("returned", loss["returned"], f"only in the {source}: come back"),
            )
            if count
        ]
        lines.append(f"{_UNITS.get(loss['kind'], loss['kind'])}: {', '.join(words)}")
    if plan["without"]:
        lines.append(f"left out: {rows_of(plan['without'])}")
    if plan["revived_tokens"]:
        lines.append(
            f"revoked or not known here, valid again: {counted(plan['revived_tokens'], 'token')};"
            " --revoke-tokens ends them all"
        )
    if not undo and not brief:
        lines.append(f"not in an archive: {', '.join(plan['not_in_archive'])}")
    return lines


def _named(names: list[str] | None) -> str:
    """The names behind a number, where they are few."""
    return f" ({', '.join(names)})" if names else ""
