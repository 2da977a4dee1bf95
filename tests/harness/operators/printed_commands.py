"""Find the `heroctl` commands in messages, and check them with the command line's own parser."""

from __future__ import annotations

import ast
import html
import re
from collections.abc import Iterator, Mapping
from itertools import product

import click

from heroctl_cli.main import heroctl
from heroctl_cli.terminal.output import CliSettings

# This stands for a part of a message that is known only when it is printed.
COMPUTED = "COMPUTED"

_START = re.compile(r"(?<![\w./:=\[\0-])heroctl +(?=[a-z-])")
# Here the word is the program's name in a sentence, a format label, a user or a Kubernetes object.
_NOT_A_COMMAND = re.compile(
    r"\b(?:[Tt]his|a|as|points|run_by:|exec|generic|statefulset|600 -o) heroctl (?!\w+ \w+ --)"
    r"|heroctl (?:(?:\w+ ){1,2}v1|\w+\\n|key id\"|is |release |secret for )"
)
_WORD = re.compile(r"""((?:'[^'\n]*'|"[^"\n]*"|[^\s;|&<>()`'"#\[\]])+) ?""")
_PLACEHOLDER = re.compile(r"[A-Z]|\$|\.\.\.")
_ENGLISH_WORD = re.compile(r"[a-z]+")


def find_constants(tree: ast.Module) -> dict[str, ast.expr]:
    """Return the expressions of a module's string constants, by name."""
    constants: dict[str, ast.expr] = {}
    for node in tree.body:
        match node:
            case ast.Assign(
                [ast.Name(name)], ast.Constant(str()) | ast.JoinedStr() as value
            ) | ast.AnnAssign(ast.Name(name), _, ast.Constant(str()) | ast.JoinedStr() as value):
                constants[name] = value
    return constants


def find_messages(node: ast.AST, constants: Mapping[str, ast.expr]) -> Iterator[str]:
    """Yield every string that the code builds, with the constants filled in."""
    match node:
        case ast.Constant(str()) | ast.JoinedStr() | ast.BinOp(op=ast.Add()):
            yield from _expand(node, constants)
    for child in ast.iter_child_nodes(node):
        is_fragment = isinstance(node, ast.JoinedStr | ast.BinOp) and isinstance(
            child, ast.Constant
        )
        if not is_fragment:
            yield from find_messages(child, constants)


def _expand(node: ast.AST, constants: Mapping[str, ast.expr]) -> list[str]:
    match node:
        case ast.Constant(str() as text):
            return [text]
        case ast.Name(name) | ast.Attribute(attr=name) if name in constants:
            return _expand(constants[name], {})
        case ast.FormattedValue(value):
            return _expand(value, constants)
        case ast.IfExp(_, body, alternative):
            return _expand(body, constants) + _expand(alternative, constants)
        case ast.BinOp(left, ast.Add(), right):
            return _expand(ast.JoinedStr([left, right]), constants)
        case ast.JoinedStr(parts):
            choices = [_expand(part, constants) for part in parts]
            return ["".join(choice) for choice in product(*choices)]
    return [COMPUTED]


def extract_template_text(template: str) -> str:
    """Return the text of a console template, including the strings in its expressions."""
    expressions = re.findall(r"\{[{%].*?[}%]\}", template, re.DOTALL)
    text = re.sub(r"\{\{.*?\}\}", COMPUTED, template, flags=re.DOTALL)
    text = html.unescape(re.sub(r"\{%.*?%\}", "", text, flags=re.DOTALL))
    return "\n".join([text, *(each.replace('"', "\n") for each in expressions)])


def find_commands(text: str) -> Iterator[list[str]]:
    """Yield the words between each `heroctl` and the end of its clause."""
    text = _NOT_A_COMMAND.sub(" ", text).replace(" 2>", " >")
    for start in _START.finditer(text):
        words = []
        position = start.end()
        while match := _WORD.match(text, position):
            word = match[1] if match[1].endswith("...") else match[1].rstrip(".,:")
            words.append(word or match[1])
            if word != match[1]:
                break
            position = match.end()
        yield words


def find_usage_error(
    words: list[str], *, is_prose: bool = False, is_complete: bool = True
) -> str | None:
    """Return why the parser rejects the arguments of a `heroctl` call, or None.

    With `is_prose`, the command ends where the sentence continues. With `is_complete`, a command
    that has any arguments must have all required ones.
    """
    context = click.Context(heroctl, obj=CliSettings())
    try:
        while isinstance(group := context.command, click.Group) and words:
            if group.name == "lock" and words[0] not in group.commands:
                context = group.make_context("lock", ["NAME"], context, resilient_parsing=True)
                break
            if words[0].startswith("-") or _PLACEHOLDER.match(words[0]):
                break
            name = words[0].removesuffix(COMPUTED)
            if is_prose and group.invoke_without_command and not group.get_command(context, name):
                return None
            _, command, words = group.resolve_command(context, [name, *words[1:]])
            assert command is not None
            context = click.Context(command, parent=context)
        words = _drop_prose(context, words) if is_prose else words
        _check_arguments(context, words, is_complete=is_complete)
    except click.UsageError as error:
        return error.format_message()
    return None


def _drop_prose(context: click.Context, words: list[str]) -> list[str]:
    options_with_value = {
        name
        for option in context.command.get_params(context)
        if isinstance(option, click.Option) and not option.is_flag
        for name in option.opts
    }
    kept: list[str] = []
    for word in words:
        is_value = bool(kept) and kept[-1] in options_with_value
        if _ENGLISH_WORD.fullmatch(word) and not is_value:
            return [*kept, "..."]
        kept.append(word)
    return kept


def _check_arguments(context: click.Context, words: list[str], *, is_complete: bool) -> None:
    """Parse the arguments without converting them, because most values are placeholders."""
    if not words or {"-h", "--help", "--version"} & {*words}:
        return
    is_partial = not is_complete or any(word == "..." or COMPUTED in word for word in words)
    words = [word.split(COMPUTED)[0] if word.startswith("-") else word for word in words]
    try:
        values, extra, _ = context.command.make_parser(context).parse_args(list(words))
    except click.BadOptionUsage as error:
        if is_partial and error.option_name == words[-1]:
            return  # The text only mentions the option, as in `heroctl init --backup`.
        raise
    if surplus := [word for word in extra if word != "..." and COMPUTED not in word]:
        raise click.UsageError(f"unexpected arguments: {' '.join(surplus)}")
    for parameter in context.command.get_params(context):
        value = values.get(parameter.name)
        is_given = isinstance(value, str | list | tuple | bool)
        if parameter.required and not (is_given or is_partial or parameter.envvar):
            raise click.MissingParameter(ctx=context, param=parameter)
        is_literal = isinstance(value, str) and not _PLACEHOLDER.match(value)
        if is_literal and isinstance(parameter.type, click.Choice):
            parameter.type.convert(value, parameter, context)
