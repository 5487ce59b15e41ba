#!/usr/bin/env python3
"""Makes the packages of the crates, and checks them without compiling anything. It also runs documents.py.

`.ci/nightly packages` also builds each crate from its package.
"""

import json
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import documents
import readmes

ROOT = Path(__file__).resolve().parents[3]
WORKSPACE = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))
VERSION = WORKSPACE["workspace"]["package"]["version"]
# As in deploy/publish.
RENAMED = {"kv-store": "kv-repl-store"}
# A program that embeds the server must not have to build these.
COMMAND_LINE_ONLY = {
    "clap",
    "flate2",
    "hdrhistogram",
    "indicatif",
    "mimalloc",
    "object_store",
    "rcgen",
    "reqwest",
    "sd-notify",
    "toml",
    "tracing-subscriber",
    "zstd",
}


def cargo(*arguments):
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, text=True)


def published():
    """The names of the packages of all crates that may be published."""
    members = json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]
    return [RENAMED.get(member["name"], member["name"]) for member in members if member["publish"] != []]


def package_path(name):
    return ROOT / f"target/package/{name}-{VERSION}.crate"


def contents(name):
    """The files of a package, by their paths within it."""
    with tarfile.open(package_path(name)) as package:
        return {file.name.split("/", 1)[1]: package.extractfile(file).read() for file in package if file.isfile()}


def package_problems(name):
    if not package_path(name).exists():
        yield "deploy/publish does not package it"
        return
    files = contents(name)
    for licence in ("LICENSE-APACHE", "LICENSE-MIT"):
        if files.get(licence) != (ROOT / licence).read_bytes():
            yield f"it lacks {licence}"
    if "README.md" not in files:
        yield "it lacks README.md"
    else:
        yield from readmes.problems(name, files)
    folders = {path.split("/")[0] for path in files if "/" in path}
    for folder in sorted(folders - {"src", "tests", "testdata", "examples", "guides"}):
        yield f"it contains the folder {folder}"
    manifest = tomllib.loads(files["Cargo.toml"].decode())
    for dependency, requirement in manifest["dependencies"].items():
        if dependency.startswith("kv-") and requirement["version"] != f"={VERSION}":
            yield f"it does not pin {dependency} exactly"
    if name == "kv-node" and manifest.get("profile", {}).get("release") != release_profile():
        yield "it lacks the release profile of the workspace, so `cargo install` builds another program"


def release_profile():
    profile = dict(WORKSPACE["profile"]["release"])
    if "package" in profile:
        profile["package"] = {RENAMED.get(name, name): table for name, table in profile["package"].items()}
    return profile


def embedding_problems():
    tree = cargo("tree", "--package=kv-server", "--features=testing", "--edges=normal,build", "--prefix=none")
    crates = {line.split()[0] for line in tree.splitlines()}
    assert "kv-repl" in crates, tree
    for name in sorted(crates & COMMAND_LINE_ONLY):
        yield f"it depends on {name}, which only the command line needs"


def main():
    names = published()
    for name in names:
        package_path(name).unlink(missing_ok=True)
    subprocess.run([ROOT / "deploy/publish", "package", "--no-verify"], check=True)
    problems = [f"{name}: {problem}" for name in names for problem in package_problems(name)]
    problems += [f"kv-server: {problem}" for problem in embedding_problems()]
    problems += [f"documents: {problem}" for problem in documents.problems_of_new_documents()]
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(names)} packages are complete")


if __name__ == "__main__":
    main()
