"""The `heroctl` command: finds the sub-command, loads only its module, turns errors into codes.

This module and what it imports may load click and the standard library only: `heroctl --help`
answers at once. Every table of commands is written out here for that reason.
"""

from __future__ import annotations

import importlib
import re
import sys
from typing import TYPE_CHECKING, Any, Final

import click

from heroctl_core.base.redaction import HIDDEN
from heroctl_core.errors import HeroctlError, Interrupted, UsageError
from heroctl_core.interpreter import without_collections

from .terminal import output, streams

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


# Name: module and one line for --help. The module's attribute is called `command`.
COMMANDS: Final[dict[str, tuple[str, str]]] = {
    "acl": ("acl", "Policies and tokens: who may do what."),
    "alert": ("alert", "Who hears when something is wrong."),
    "apply": ("apply", "Create and change what the documents of a file or folder say."),
    "audit": ("audit", "Who did what, from where, with what result."),
    "backup": ("backup", "Backups by schedule, and how they are kept."),
    "cluster": ("cluster", "The members of the cluster."),
    "completion": ("completion", "Let a shell complete heroctl's words."),
    "config": ("config", "Check and show server.yaml."),
    "dev": ("dev", "Run several real nodes on this machine, to play with."),
    "ingress": ("ingress", "Routes from the outside to jobs."),
    "job": ("job", "Declared jobs."),
    "key": ("key", "Keys that encrypt snapshots, and the key that seals secrets."),
    "lock": ("lock", "Run a command on one machine at a time; who holds locks."),
    "metrics": ("metrics", "Recent metric history."),
    "node": ("node", "The machines that the catalogue knows."),
    "secret": ("secret", "Stored secrets."),
    "server": ("server", "Run one node of a cluster."),
    "setting": ("setting", "Settings of services."),
    "snapshot": ("snapshot", "Save, look into, verify and restore the cluster's state."),
    "status": ("status", "How the cluster is, seen from one node."),
    "task": ("task", "Scheduled tasks, each once in the cluster."),
    "tls": ("tls", "Certificates of a cluster and its nodes."),
    "ui": ("ui", "Show the cluster in the browser."),
    "version": ("version", "The version of this program."),
}
_OF_COMMANDS: Final = ("--addr", "--context", "--output", "-o")
_AWAITS_VALUE: Final = "heroctl.open"
_TOO_MANY: Final = ": this is more than the command takes"
_HARMLESS_ARGUMENT: Final = re.compile(r"-[A-Za-z0-9]|-{0,2}[a-z0-9./_-]{1,24}")
_QUOTED_ARGUMENT: Final = re.compile(r"""['"].*['"]""", re.DOTALL)
_UNKNOWN_WORD: Final = re.compile(
    r"(?P<what>no such (?:command|option)):? (?P<word>.*?)"
    r"(?:\.? \(?(?:Did you mean|Possible options).*)?\Z",
    re.DOTALL,
)


class LazyGroup(click.Group):
    """A group whose commands are modules that are loaded when they are typed."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """As click does it; what belongs to the command counts as typed behind it."""
        early: list[str] = []
        while args and args[0].partition("=")[0] in _OF_COMMANDS:
            length = 1 if "=" in args[0] else 2
            early, args = early + args[:length], args[length:]
        if early and early[-1] in _OF_COMMANDS:
            ctx.meta[_AWAITS_VALUE] = early[-1]
        end = args.index("--") if "--" in args else len(args)  # behind it are words of others
        return super().parse_args(ctx, [*args[:end], *early, *args[end:]] if args else args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names, without loading anything."""
        return sorted(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of that name, loaded now; None when there is none."""
        if cmd_name not in COMMANDS:
            return None
        with without_collections():
            module = importlib.import_module(f"heroctl_cli.commands.{COMMANDS[cmd_name][0]}")
        command: click.Command = module.command
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """As click does it; for a command that does not exist, with the one that may be meant."""
        if not ctx.resilient_parsing and args[0] not in COMMANDS and not args[0].startswith("-"):
            from difflib import get_close_matches

            close = [f"Did you mean {name!r}?" for name in get_close_matches(args[0], COMMANDS)[:1]]
            ctx.fail(" ".join([f"no such command {args[0]!r}.", *close]))
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """The names that begin so, from the table; for an option before the command its values."""
        from click.shell_completion import CompletionItem

        if _AWAITS_VALUE in ctx.meta:
            from .cluster.connection import online

            options = click.command()(online(lambda: None)).params
            [option] = [each for each in options if ctx.meta[_AWAITS_VALUE] in each.opts]
            return option.shell_complete(ctx, incomplete)
        known = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        early = [name for name in _OF_COMMANDS if incomplete and name.startswith(incomplete)]
        return [
            *(CompletionItem(name, help=COMMANDS[name][1]) for name in known),
            *map(CompletionItem, early),
            *click.Command.shell_complete(self, ctx, incomplete),
        ]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The list of commands in --help, from the table."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, COMMANDS[name][1]) for name in self.list_commands(ctx)])


EPILOG: Final = """\b
Exit codes: 0 ok, 1 other, 2 usage, 3 node not reachable, 4 no quorum,
5 permission denied, 6 not found, 7 integrity check failed, 8 wrong or missing
key, 9 refused by a guard, 10 a remote copy failed, 11 restore test failed,
12 restore test without verdict, 13 busy, 14 conflict, 15 outcome unknown,
16 lock lost, 130 interrupted."""


def _version(context: click.Context, _: click.Parameter, wanted: bool) -> None:
    """The same as `heroctl version`."""
    if wanted:
        context.invoke(heroctl.get_command(context, "version"))  # type: ignore[arg-type]
        context.exit()


@click.group(cls=LazyGroup, epilog=EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_version,
    help=COMMANDS["version"][1],
)
def heroctl() -> None:
    """HeroCtl: a replicated control plane with backups that work on the worst day."""


def main(arguments: list[str] | None = None) -> None:
    """Runs the command line and ends the program with its exit code."""
    streams.prepare()
    sys.exit(run(sys.argv[1:] if arguments is None else arguments))


def run(arguments: list[str]) -> int:
    """The exit code of one command line; errors are written to stderr."""
    settings = output.Settings()
    try:
        settings.choose(output.asked_for(arguments))
        if sys.stdout is None:
            raise UsageError("stdout is closed", hint="send it to a file, or to /dev/null")
        result: Any = heroctl.main(
            arguments, prog_name="heroctl", standalone_mode=False, obj=settings
        )
        sys.stdout.flush()
        return result if isinstance(result, int) else 0
    except HeroctlError as error:
        return output.fail(error, settings)
    except click.ClickException as error:
        return output.fail(told_mistake(error), settings)
    except (click.Abort, KeyboardInterrupt):
        return output.fail(Interrupted("interrupted"), settings)
    except OSError as error:
        # Files and sockets have their own translations; this is what they did not foresee.
        place = f"{error.filename}: " if error.filename else ""
        what = (error.strerror or str(error)).lower()
        return output.fail(HeroctlError(place + what), settings)


def told_mistake(error: click.ClickException) -> UsageError:
    """The same error with what is allowed, and with a command that goes on."""
    context: click.Context | None = getattr(error, "ctx", None)
    message = error.format_message()
    if isinstance(error, click.NoSuchOption):  # Older versions of click word this differently.
        name = error.option_name
        message = message.replace(f"option: {name}", f"option {name!r}.", 1)
    if context is None:
        return UsageError(_plain(message))
    path, command = context.command_path, context.command
    hint = f"see: {path} --help"
    if isinstance(command, click.Group) and message == context.get_help():  # there is no command
        names = ", ".join(command.list_commands(context))
        return UsageError(f"a command is missing; allowed: {names}", hint=hint)
    if isinstance(command, click.Group) and isinstance(error, click.NoSuchOption):
        hint = f"put it behind the command; {hint}"
    takes_secrets = path.split()[1:2] == ["secret"]
    if not isinstance(error, click.BadParameter) or (parameter := error.param) is None:
        if takes_secrets and command.name == "put":
            hint = f"a secret's value is read from a file: {path} NAME --from-file FILE|-; {hint}"
        return UsageError(_hide_arguments(_plain(message), takes_secrets=takes_secrets), hint=hint)
    if isinstance(error, click.MissingParameter):
        needed = " ".join(_usage(each, context) for each in command.params if each.required)
        return UsageError(
            f"{_name(parameter, context)} is missing", hint=f"{path} {needed}; {hint}"
        )
    fault = _fault(parameter.type, error)
    if takes_secrets:
        fault = _QUOTED_ARGUMENT.sub(HIDDEN, fault)
    return UsageError(f"{_name(parameter, context)} {fault}", hint=hint)


def _hide_arguments(message: str, *, takes_secrets: bool) -> str:
    """Remove from a usage message what the user typed, if that may be a secret."""
    if message.endswith(_TOO_MANY):
        words = message.removesuffix(_TOO_MANY).split(" ")
        is_safe = not takes_secrets and all(map(_HARMLESS_ARGUMENT.fullmatch, words))
        return message if is_safe else HIDDEN + _TOO_MANY
    if unknown := _UNKNOWN_WORD.match(message):
        word = unknown["word"].strip("'\"")
        if not _HARMLESS_ARGUMENT.fullmatch(word):
            return f"{unknown['what']} {HIDDEN}"
    return message


def _plain(message: str) -> str:
    if extra := re.fullmatch(r"Got unexpected extra arguments? \((.*)\)", message, re.DOTALL):
        return extra[1] + _TOO_MANY
    return message[:1].lower() + message[1:].rstrip(".")


def _name(parameter: click.Parameter, context: click.Context) -> str:
    """The parameter as it is typed: --output, FILE."""
    if isinstance(parameter, click.Option):
        return max(parameter.opts, key=len)
    return parameter.metavar or (parameter.name or "").upper()


def _usage(parameter: click.Parameter, context: click.Context) -> str:
    """The parameter with what stands for its value; of several that are possible the first."""
    value = parameter.make_metavar(context).strip("{}[].").split("|")[0]
    return f"{parameter.opts[0]} {value}" if isinstance(parameter, click.Option) else value


def _fault(kind: click.ParamType[object], error: click.BadParameter) -> str:
    """Why a value cannot be taken; click's own sentence ends with what it wants."""
    given = error.message.partition(" is not ")[0]
    if isinstance(kind, click.Choice):
        return f"is {given}; allowed: {', '.join(map(str, kind.choices))}"
    if isinstance(kind, click.IntRange):
        most = "" if kind.max is None else f" to {kind.max}"
        return f"is {given}; allowed: a whole number from {kind.min}{most}"
    return f"cannot be used: {_plain(error.message)}"
