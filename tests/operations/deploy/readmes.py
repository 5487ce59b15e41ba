#!/usr/bin/env python3
"""Checks the READMEs as a user of a registry sees them. packages.py calls `problems`, which compiles nothing.

As a program, it builds the examples of each README and guide in a new crate that has only the dependencies listed on that
page, and runs the first one of each README. Our crates come from their packages, so run `deploy/publish package` first.
"""

import os
import re
import shutil
import subprocess
import tarfile
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["workspace"]["package"]["version"]
# Where the READMEs expect the repository, as long as no crate is published.
CHECKOUT = "../kv/"
GUIDE = re.compile(r"https://docs\.rs/kv-repl[^/]*/[^/]+/kv_\w+/guides/(\w+)/")


def first_block(readme, language):
    block = re.search(rf"(?ms)^```{language}\n(.*?)^```", readme)
    return block[1] if block else ""


def link_problems(readme, files):
    prose = re.sub(r"(?ms)^```.*?^```", "", readme)
    headings = re.findall(r"(?m)^#+ (.*)", prose)
    anchors = {"#" + re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    for link in re.findall(r"\]\(([^)]+)\)", prose) + re.findall(r"(?m)^\[[^]]+\]: (\S+)", prose):
        if guide := GUIDE.match(link):
            if f"pub mod {guide[1]} ".encode() not in files["src/guides.rs"]:
                yield f"its README links to {link}, but there is no such guide"
        elif link not in anchors and not link.startswith("https://"):
            yield f"its README links to {link}, which a registry does not have"


def dependency_problems(name, readme, manifest):
    listed = tomllib.loads(first_block(readme, "toml")).get("dependencies", {})
    # In the repository, a crate has the name of its library.
    own = listed.get(manifest["lib"]["name"].replace("_", "-"), {})
    if not f"{VERSION}.".startswith(f"{own.get('version')}.") or not (ROOT / own["path"].removeprefix(CHECKOUT) / "Cargo.toml").is_file():
        yield f"its README lacks the dependency on {name} in this version, with its path"


def problems(name, files):
    """What is wrong with the README among these files of a package."""
    readme = files["README.md"].decode()
    manifest = tomllib.loads(files["Cargo.toml"].decode())
    yield from link_problems(readme, files)

    if "bin" in manifest:
        if f"cargo install --path {name}" not in readme:
            yield f"its README lacks `cargo install --path {name}`"
    elif not manifest["package"]["description"].startswith("Internal"):
        yield from dependency_problems(name, readme, manifest)


def from_registry(dependencies):
    """These dependencies by the names of their packages instead of their paths."""
    dependencies = dependencies.replace(f'path = "{CHECKOUT}kv-store"', 'package = "kv-repl-store"')
    return re.sub(r', path = "[^"]*"', "", dependencies)


def examples(page):
    return re.findall(r"(?ms)^```rust[^\n]*\n(.*?)^```", page)


def build_examples(page, packages, crate, runs):
    (crate / "src/bin").mkdir(parents=True)
    for number, code in enumerate(examples(page)):
        program = code if "fn main(" in code else f"#![allow(unused)]\nfn main() {{\n{code}}}\n"
        (crate / f"src/bin/example{number}.rs").write_text(program, "utf-8")
    manifest = ["[package]", f'name = "{crate.name}"', 'edition = "2024"', from_registry(first_block(page, "toml")), "[patch.crates-io]"]
    manifest += [f"{name} = {{ path = '{path}' }}" for name, path in packages.items()]
    (crate / "Cargo.toml").write_text("\n".join(manifest), "utf-8")

    # With the workspace's versions, settings and build directory, most dependencies are not compiled again.
    shutil.copy(ROOT / "Cargo.lock", crate)
    settings = {"CARGO_TARGET_DIR": "target", "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_PROFILE_DEV_LTO": "off"}
    for action in [["build"], ["run", "--bin=example0"]] if runs else [["build"]]:
        command = ["cargo", *action, "--quiet", "--manifest-path", crate / "Cargo.toml"]
        subprocess.run(command, cwd=ROOT, env=settings | os.environ, check=True)


def main():
    with tempfile.TemporaryDirectory() as work:
        packages = {}
        for path in sorted((ROOT / "target/package").glob(f"*-{VERSION}.crate")):
            with tarfile.open(path) as package:
                package.extractall(work)
            packages[path.stem.removesuffix(f"-{VERSION}")] = Path(work, path.stem)

        count = 0
        for name, path in packages.items():
            for file in [path / "README.md", *sorted(path.glob("guides/*.md"))]:
                page = file.read_text("utf-8")
                if examples(page):
                    build_examples(page, packages, Path(work, f"{name}-{file.stem.lower()}"), runs=file.stem == "README")
                    count += 1
        assert count >= 3, "packages are missing: run `deploy/publish package`"
        print(f"{count} passed, 0 failed")


if __name__ == "__main__":
    main()
