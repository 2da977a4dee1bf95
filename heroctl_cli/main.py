"""The `heroctl` entry point: load the requested command and map errors to exit codes.

To keep `heroctl --help` fast, this module and its imports may load only click and the standard
library. For the same reason, the table of commands is written out here.
"""

from __future__ import annotations

import gc
import importlib
import re
import sys
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, Final

from heroctl_core.base.interpreter import suspend_gc

with suspend_gc():
    import click

    from heroctl_core.base.deferred import LazyPattern
    from heroctl_core.base.kinds import KINDS
    from heroctl_core.base.redaction import HIDDEN
    from heroctl_core.errors import HeroctlError, Interrupted, UsageError

    from .terminal import output, signals, streams, sudo
    from .terminal.sections import SectionedGroup, Sections

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


# Maps each command name to its module and its summary for --help. The module exports `command`.
COMMANDS: Final[dict[str, tuple[str, str]]] = {
    "acl": ("acl", "Manage access control policies, roles and tokens."),
    "agent": ("agent", "Run the jobs that the cluster places on this machine."),
    "alert": ("alert", "List, acknowledge and test alerts."),
    "apply": ("apply", "Create or update resources from YAML or JSON files."),
    "audit": ("audit", "Read and verify the audit log."),
    "backup": ("backup", "Run, monitor and test scheduled and continuous backups."),
    "cluster": ("cluster", "Manage cluster membership and leadership."),
    "completion": ("completion", "Print a shell completion script."),
    "config": ("config", "Validate and show the server configuration (server.yaml)."),
    "dev": ("dev", "Run a local cluster for development."),
    "exec": ("exec", "Run a command with secrets and settings in its environment."),
    "extension": ("extension", "Read the rows of extensions."),
    "import": ("import_file", "Import a .env, Kubernetes, Consul or Compose file."),
    "ingress": ("ingress", "Manage ingress routes, which map hosts and paths to jobs."),
    "init": ("init", "Set up this machine as the first node of a new cluster."),
    "job": ("job", "Manage jobs and follow their rollouts."),
    "join": ("join", "Set up this machine as a new member of a cluster."),
    "key": ("key", "Change the cluster key, and manage recovery kits."),
    "lock": ("lock", "Run a command under a distributed lock, or manage locks."),
    "metrics": ("metrics", "Query and write recent metric history."),
    "node": ("node", "Manage the machines that run jobs, not the cluster's members."),
    "recover": ("recover", "Set up this machine from the backups of a lost cluster."),
    "secret": ("secret", "Manage encrypted secrets."),
    "server": ("server", "Run one node of a cluster."),
    "snapshot": ("snapshot", "Save, inspect, verify and restore snapshots."),
    "status": ("status", "Show the cluster's health, members and recovery point."),
    "task": ("task", "Manage scheduled tasks (cluster-wide cron)."),
    "template": ("template", "Render a file with secrets and settings, and keep it current."),
    "tls": ("tls", "Print or create a certificate authority, and issue certificates."),
    "ui": ("ui", "Open the web console."),
    "version": ("version", "Show version information."),
    # These have no module. The summary is the first sentence of the help.
    **{
        name: ("", kind.command_help.split(".")[0] + ".")
        for name, kind in KINDS.items()
        if kind.command_help
    },
}
_SECTIONS: Final[Sections] = {
    "Check the cluster": "status ui alert audit metrics",
    "Back up and recover": "backup snapshot recover key",
    "Store and use data": "apply setting secret extension exec template import",
    "Run and coordinate services": "job ingress node agent task lock",
    "Set up and administer": "init join server dev cluster config acl tls",
}
_COMMON_OPTIONS: Final = ("--addr", "--context", "--output", "-o")
# These commands use the node's files. Their arguments hold no secret, so a hint may repeat them.
_SUDO_COMMANDS: Final = frozenset({"snapshot", "recover"})
# These commands write partial files and temporary downloads, and handle no signals themselves.
_CLEANUP_COMMANDS: Final = frozenset({"backup", "snapshot", "recover"})
_UNREADABLE_PATH: Final = LazyPattern(r"\w+ (.*) is not readable\.", re.DOTALL)
_OPTION_AWAITING_VALUE: Final = "heroctl.open"
_EXTRA_ARGUMENT_SUFFIX: Final = ": unexpected extra argument"
_HARMLESS_ARGUMENT: Final = LazyPattern(r"-[A-Za-z0-9]|-{0,2}[a-z0-9./_-]{1,24}")
_QUOTED_ARGUMENT: Final = LazyPattern(r"""['"].*['"]""", re.DOTALL)
_UNKNOWN_ARGUMENT: Final = LazyPattern(
    r"(?P<what>no such (?:command|option)):? (?P<word>.*?)"
    r"(?:\.? \(?(?:Did you mean|Possible options).*)?\Z",
    re.DOTALL,
)


class LazyGroup(SectionedGroup):
    """A command group that imports a command's module only when the command is used."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, accepting common options before the command name too."""
        leading_options, args = _split_leading_options(args)
        if leading_options and leading_options[-1] in _COMMON_OPTIONS:
            ctx.meta[_OPTION_AWAITING_VALUE] = leading_options[-1]
        # Arguments after "--" belong to another program.
        end = args.index("--") if "--" in args else len(args)
        if args[:1] == ["exec"]:  # The arguments of its program need no "--" before them.
            end = 1
        return super().parse_args(
            ctx, [*args[:end], *leading_options, *args[end:]] if args else args
        )

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names without importing any command."""
        return sorted(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command `cmd_name`, or return None if it is unknown."""
        if cmd_name not in COMMANDS:
            return None
        with suspend_gc():
            if not COMMANDS[cmd_name][0]:
                from .commands.resource import build_standard_group

                return build_standard_group(cmd_name)
            module = importlib.import_module(f"heroctl_cli.commands.{COMMANDS[cmd_name][0]}")
        command: click.Command = module.command
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the command name, suggesting a similar name if it is unknown."""
        if not ctx.resilient_parsing and args[0] not in COMMANDS and not args[0].startswith("-"):
            from difflib import get_close_matches

            suggestions = [
                f"Did you mean {name!r}?" for name in get_close_matches(args[0], COMMANDS)[:1]
            ]
            ctx.fail(" ".join([f"no such command {args[0]!r}.", *suggestions]))
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command name, or an option that precedes the command and its value."""
        from click.shell_completion import CompletionItem

        if _OPTION_AWAITING_VALUE in ctx.meta:
            from .cluster.connection import add_connection_options

            options = click.command()(add_connection_options(lambda: None)).params
            [option] = [
                candidate
                for candidate in options
                if ctx.meta[_OPTION_AWAITING_VALUE] in candidate.opts
            ]
            return option.shell_complete(ctx, incomplete)
        command_names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        option_names = [
            name for name in _COMMON_OPTIONS if incomplete and name.startswith(incomplete)
        ]
        return [
            *(CompletionItem(name, help=COMMANDS[name][1]) for name in command_names),
            *map(CompletionItem, option_names),
            *click.Command.shell_complete(self, ctx, incomplete),
        ]

    def summarize_command(self, name: str, width: int) -> str:
        """Return the one-line description of a command without importing it."""
        return COMMANDS[name][1]


EPILOG: Final = """\b
Exit codes: 0 success, 1 other error, 2 usage error, 3 node unreachable,
4 no quorum, 5 permission denied, 6 not found, 7 integrity check failed,
8 wrong or missing key, 9 refused by a safety check,
10 backup destination failed or too few copies (see backup status --help),
11 restore test failed, 12 restore test inconclusive, 13 busy, 14 conflict,
15 outcome unknown, 16 lock lost, 130 interrupted."""


def _print_version(context: click.Context, _: click.Parameter, requested: bool) -> None:
    if requested:
        context.invoke(heroctl.get_command(context, "version"))  # type: ignore[arg-type]
        context.exit()


@click.group(
    cls=LazyGroup,
    sections=_SECTIONS,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help=COMMANDS["version"][1],
)
def heroctl() -> None:
    """Manage HeroCtl, a Raft-replicated control plane with built-in backups."""


def main(arguments: list[str] | None = None) -> None:
    """Run the command line and exit the process with its exit code."""
    streams.prepare_standard_streams()
    arguments = sys.argv[1:] if arguments is None else arguments
    name = _find_command_name(arguments)
    with (
        signals.clean_up_on_sigterm() if name in _CLEANUP_COMMANDS else nullcontext(),
        signals.ignore_unhandled_sighup() if name == "server" else nullcontext(),
    ):
        code = run(arguments)
    if code:
        streams.discard_unwritable_output()
    gc.freeze()  # Otherwise Python's shutdown would scan and free every module's objects.
    sys.exit(code)


def run(arguments: list[str]) -> int:
    """Run one command line and return its exit code. Errors are printed to stderr."""
    settings = output.CliSettings()
    try:
        settings.set_output_format(output.detect_output_format(arguments))
        if sys.stdout is None:
            raise UsageError("stdout is closed", hint="redirect it to a file or to /dev/null")
        result: Any = heroctl.main(
            arguments, prog_name="heroctl", standalone_mode=False, obj=settings
        )
        sys.stdout.flush()
        if settings.has_printed_token:
            streams.check_token_was_written()
        return result if isinstance(result, int) else 0
    except HeroctlError as error:
        return _report_error(error, arguments, settings)
    except click.ClickException as error:
        return _report_error(convert_click_error(error), arguments, settings)
    except (click.Abort, KeyboardInterrupt):
        return output.print_error(Interrupted("interrupted"), settings)
    except OSError as error:
        # File and socket errors are normally translated where they occur. This is the fallback.
        location = f"{error.filename}: " if error.filename else ""
        reason = (error.strerror or str(error)).lower()
        converted = HeroctlError(location + reason)
        converted.__cause__ = error
        return _report_error(converted, arguments, settings)


def _report_error(error: HeroctlError, arguments: list[str], settings: output.CliSettings) -> int:
    """Print the error of a command line and return its exit code."""
    if _find_command_name(arguments) in _SUDO_COMMANDS:
        sudo.suggest_sudo(error, arguments)
    return output.print_error(error, settings)


def _find_command_name(arguments: list[str]) -> str | None:
    _, remaining = _split_leading_options(arguments)
    return remaining[0] if remaining else None


def _split_leading_options(arguments: list[str]) -> tuple[list[str], list[str]]:
    count = 0
    while count < len(arguments) and arguments[count].partition("=")[0] in _COMMON_OPTIONS:
        count += 1 if "=" in arguments[count] else 2
    return arguments[:count], arguments[count:]


def convert_click_error(error: click.ClickException) -> UsageError:
    """Convert a click error to a UsageError that lists allowed values and has a hint."""
    context: click.Context | None = getattr(error, "ctx", None)
    message = error.format_message()
    if context is None:
        return UsageError(_normalize_click_message(message))
    path = context.command_path
    command = context.command
    hint = f"see: {path} --help"
    # No subcommand was given.
    if isinstance(command, click.Group) and message == context.get_help():
        names = ", ".join(command.list_commands(context))
        return UsageError(f"a command is missing; allowed: {names}", hint=hint)
    if isinstance(command, click.Group) and isinstance(error, click.NoSuchOption):
        hint = f"put the option after the command name; {hint}"
    takes_secrets = path.split()[1:2] == ["secret"]
    if not isinstance(error, click.BadParameter) or (parameter := error.param) is None:
        if takes_secrets and command.name == "put":
            hint = f"a secret's value is read from a file: {path} NAME --from-file FILE|-; {hint}"
        return UsageError(
            _redact_secret_arguments(
                _normalize_click_message(message), takes_secrets=takes_secrets
            ),
            hint=hint,
        )
    if isinstance(error, click.MissingParameter):
        required = " ".join(
            _format_parameter_usage(param, context) for param in command.params if param.required
        )
        return UsageError(
            f"{_format_parameter_name(parameter)} is missing",
            hint=f"{path} {required}; {hint}",
        )
    if not takes_secrets and (unreadable := _UNREADABLE_PATH.fullmatch(error.message)):
        name = _format_parameter_name(parameter)
        denied = UsageError(
            f"{name} {unreadable[1]}: permission denied",
            hint="run the command as root, or as the user who owns the path",
        )
        denied.__cause__ = PermissionError()
        return denied
    reason = _describe_invalid_value(parameter.type, error)
    if takes_secrets:
        reason = _QUOTED_ARGUMENT.sub(HIDDEN, reason)
    return UsageError(f"{_format_parameter_name(parameter)} {reason}", hint=hint)


def _redact_secret_arguments(message: str, *, takes_secrets: bool) -> str:
    """Redact user input from a usage message if it might be a secret."""
    if message.endswith(_EXTRA_ARGUMENT_SUFFIX):
        arguments = message.removesuffix(_EXTRA_ARGUMENT_SUFFIX).split(" ")
        is_safe = not takes_secrets and all(map(_HARMLESS_ARGUMENT.fullmatch, arguments))
        return message if is_safe else HIDDEN + _EXTRA_ARGUMENT_SUFFIX
    if unknown := _UNKNOWN_ARGUMENT.match(message):
        word = unknown["word"].strip("'\"")
        if not _HARMLESS_ARGUMENT.fullmatch(word):
            return f"{unknown['what']} {HIDDEN}"
    return message


def _normalize_click_message(message: str) -> str:
    if extra := re.fullmatch(r"Got unexpected extra arguments? \((.*)\)", message, re.DOTALL):
        return extra[1] + _EXTRA_ARGUMENT_SUFFIX
    return message[:1].lower() + message[1:].rstrip(".")


def _format_parameter_name(parameter: click.Parameter) -> str:
    if isinstance(parameter, click.Option):
        return max(parameter.opts, key=len)
    return parameter.metavar or (parameter.name or "").upper()


def _format_parameter_usage(parameter: click.Parameter, context: click.Context) -> str:
    """Format a parameter with a placeholder for its value, using the first alternative."""
    value = parameter.make_metavar(context).strip("{}[].").split("|")[0]
    return f"{parameter.opts[0]} {value}" if isinstance(parameter, click.Option) else value


def _describe_invalid_value(param_type: click.ParamType[object], error: click.BadParameter) -> str:
    """Explain why a parameter's value was rejected, and which values are allowed."""
    value = error.message.partition(" is not ")[0]
    if isinstance(param_type, click.Choice):
        return f"is {value}; allowed: {', '.join(map(str, param_type.choices))}"
    if isinstance(param_type, click.IntRange):
        upper_bound = "" if param_type.max is None else f" to {param_type.max}"
        return f"is {value}; allowed: a whole number from {param_type.min}{upper_bound}"
    return f"is invalid: {_normalize_click_message(error.message)}"
