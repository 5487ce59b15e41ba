#!/usr/bin/env python3
"""Fails if a Rust test is run by neither .ci/run nor .ci/nightly, or if one of their commands selects no test.

Both scripts print their commands, and each test program lists what their filters select in it. A program with its own
`main` counts as one test, and so do the doc tests of a crate. Tests that exist only with further features are not seen.
"""

import argparse
import fnmatch
import functools
import json
import os
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
WHOLE = "(all of it)"


@dataclass(frozen=True)
class Target:
    package: str
    kind: str  # lib, doc, test or example
    name: str
    is_default_member: bool
    is_run_by_default: bool
    has_harness: bool

    def __str__(self) -> str:
        return f"{self.package}, {self.kind} {self.name}"


Test = tuple[Target, str]


def output(command: Sequence[str | Path], **variables: str) -> str:
    return subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=True, stdout=subprocess.PIPE, text=True).stdout


def find_targets() -> dict[tuple[str, str], Target]:
    """The targets that have tests, by the path of their main file and their kind."""
    metadata = json.loads(output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    targets = {}
    for package in metadata["packages"]:
        manifest = tomllib.loads(Path(package["manifest_path"]).read_text())
        is_default_member = package["id"] in metadata["workspace_default_members"]
        for target in package["targets"]:
            path, [kind], name = target["src_path"], target["kind"], target["name"]
            if target["doctest"]:
                targets[path, "doc"] = Target(package["name"], "doc", name, is_default_member, True, False)
            if target["test"] or kind == "test":
                tables = manifest.get(kind, []) if kind != "lib" else []
                has_harness = all(table.get("harness", True) for table in tables if table["name"] == name)
                targets[path, kind] = Target(package["name"], kind, name, is_default_member, target["test"], has_harness)
    return targets


def build_programs(targets: dict[tuple[str, str], Target]) -> dict[Target, str]:
    """The paths of the programs that can list their tests."""
    named = [f"--test={target.name}" for target in targets.values() if target.kind == "test" and target.has_harness]
    programs = {}
    for selection in (["--tests"], named):
        for line in output(["cargo", "test", "--workspace", "--no-run", "--message-format=json", *selection]).splitlines():
            message = json.loads(line)
            if message.get("executable") and message["profile"]["test"]:
                target = targets[message["target"]["src_path"], message["target"]["kind"][0]]
                programs[target] = message["executable"]
    return programs


@functools.cache
def listed(program: str, *arguments: str) -> frozenset[str]:
    lines = output([program, "--list", "--format=terse", *arguments]).splitlines()
    return frozenset(line.removesuffix(": test") for line in lines if line.endswith(": test"))


def tests_of(target: Target, programs: dict[Target, str], arguments: Sequence[str]) -> set[Test]:
    """What a target runs with these arguments of libtest."""
    if not target.has_harness:
        return {(target, WHOLE)}
    names = listed(programs[target], *arguments)
    if not {"--ignored", "--include-ignored"} & set(arguments):
        names -= listed(programs[target], "--ignored")
    return {(target, name) for name in names}


def test_commands(script: str) -> Iterator[list[str]]:
    """The arguments of each `cargo test` in a script, also behind an alias."""
    aliases = tomllib.loads((ROOT / ".cargo/config.toml").read_text())["alias"]
    for line in output([ROOT / script], KV_CI_LIST="1").splitlines():
        words = shlex.split(line)
        if "cargo" in words:
            name, *rest = words[words.index("cargo") + 1 :]
            name, *arguments = aliases.get(name, [name]) + rest
            if name == "test" and "--no-run" not in arguments:
                yield arguments


def parse(arguments: list[str]) -> tuple[argparse.Namespace, list[str]]:
    """The options of cargo, and the arguments of libtest. An option that is unknown here is an error."""
    parser = argparse.ArgumentParser("cargo test", allow_abbrev=False)
    parser.add_argument("filter", nargs="*")
    parser.add_argument("-p", "--package", action="append", default=[])
    for option in ("--exclude", "--test", "--profile", "--features"):
        parser.add_argument(option, action="append", default=[])
    for option in ("--workspace", "--lib", "--doc", "--no-fail-fast"):
        parser.add_argument(option, action="store_true")
    end = arguments.index("--") if "--" in arguments else len(arguments)
    options = parser.parse_intermixed_args(arguments[:end])
    return options, options.filter + arguments[end + 1 :]


def is_selected(target: Target, options: argparse.Namespace) -> bool:
    if options.workspace:
        has_package = target.package not in options.exclude
    elif options.package:
        has_package = any(fnmatch.fnmatch(target.package, pattern) for pattern in options.package)
    else:
        has_package = target.is_default_member

    if not (options.lib or options.doc or options.test):
        return has_package and target.is_run_by_default
    is_named = {"lib": options.lib, "doc": options.doc, "test": target.name in options.test}
    return has_package and bool(is_named.get(target.kind))


def main() -> int:
    targets = find_targets()
    programs = build_programs(targets)
    unrun = {test for target in targets.values() for test in tests_of(target, programs, ["--include-ignored"])}
    problems = []

    for script in (".ci/run", ".ci/nightly"):
        unrun_count = len(unrun)
        for command in test_commands(script):
            options, arguments = parse(command)
            selected = [target for target in targets.values() if is_selected(target, options)]
            tests = {test for target in selected for test in tests_of(target, programs, arguments)}
            if not tests:
                problems.append(f"{script}: `cargo test {shlex.join(command)}` selects no test")
            unrun -= tests
        print(f"{script} adds {unrun_count - len(unrun)} tests")

    problems += sorted(f"neither .ci/run nor .ci/nightly runs {target}: {name}" for target, name in unrun)
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
