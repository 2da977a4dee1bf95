"""Run a benchmark by name, or list all benchmarks.

A benchmark is a module `benchmarks/bench_<name>.py`. The first line of its docstring says what it
measures, and its `main(as_json: bool) -> int` returns the exit code. If the module has
`add_arguments(parser)`, `main` also receives those options as keyword arguments.
"""

from __future__ import annotations

import argparse
import ast
import importlib
import sys
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parents[2] / "benchmarks"


def list_benchmarks() -> dict[str, str]:
    """Return the summary of each benchmark, sorted by name."""
    summaries = {}
    for path in sorted(DIRECTORY.glob("bench_*.py")):
        doc = ast.get_docstring(ast.parse(path.read_text())) or ""
        summaries[path.stem.removeprefix("bench_")] = doc.partition("\n")[0]
    return summaries


def main() -> int:
    """Run the requested benchmark and return its exit code."""
    known = list_benchmarks()
    if len(sys.argv) == 1:
        for name, summary in known.items():
            print(f"{name:<12} {summary}")
        return 0
    parser = argparse.ArgumentParser(prog="scripts/bench", description="Run one benchmark.")
    parser.add_argument("name", metavar="NAME")
    parser.add_argument("--json", action="store_true", help="print the figures as one JSON object")
    name = next((word for word in sys.argv[1:] if not word.startswith("-")), "")
    module = importlib.import_module(f"benchmarks.bench_{name}") if name in known else None
    if module is not None and hasattr(module, "add_arguments"):
        module.add_arguments(parser)
    options = vars(parser.parse_args())
    if module is None:
        parser.error(f"no benchmark {name!r}; available: {', '.join(known) or 'none'}")
    del options["name"]
    code: int = module.main(as_json=options.pop("json"), **options)
    return code


if __name__ == "__main__":
    sys.exit(main())
