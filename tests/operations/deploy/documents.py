#!/usr/bin/env python3
"""Checks the documents of an installation: the manual, the changelog, and the notices of the linked libraries.

With a directory, it checks that one. Otherwise it checks what deploy/documents writes, as packages.py does too.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
GUIDES = ["setup", "deployment", "kubernetes", "security", "monitoring", "backup", "upgrade", "troubleshooting"]
# A library, and words of its notice. These are the kinds that a search for LICENSE files of crates would miss.
NOTICES = {
    "Lua": "Lua.org, PUC-Rio",
    "zstd-sys": "Meta Platforms",
    "libmimalloc-sys": "Microsoft Corporation",
    "object_store": "The Apache Software Foundation",
    "regex-syntax": "Unicode, Inc.",
    "highway": "Permission is hereby granted",
    "tokio": "Tokio Contributors",
}
# Only tests and builds use these.
NOT_LINKED = {"proptest", "redis", "cc", "serde_derive", "luajit-src"}


def manual_problems(directory):
    pages = [page.relative_to(ROOT) for page in (ROOT / "docs").rglob("*.md")]
    for name in [*pages, "README.md", "CHANGELOG.md", "LICENSE-APACHE", "LICENSE-MIT"]:
        if not (directory / name).is_file() or (directory / name).read_bytes() != (ROOT / name).read_bytes():
            yield f"{name} is missing or outdated"
    for name in ["kv-node.toml", "THIRD-PARTY-RUST.html"]:
        if not (directory / name).is_file():
            yield f"{name} is missing"
    for guide in GUIDES:
        for target in re.findall(r"\]\(([^)#:]+)[)#]", (ROOT / f"docs/{guide}.md").read_text("utf-8")):
            if not (directory / "docs" / target).exists():
                yield f"docs/{guide}.md links to {target}, which is missing"


def notice_problems(directory):
    contents, *sections = (directory / "THIRD-PARTY.txt").read_text("utf-8").split(f"\n{'=' * 100}\n")
    texts = {name: "" for name in re.findall(r"(?m)^  (\S+) \S+: ", contents)}
    for section in sections:
        heading, text = section.split("\n\n", 1)
        for name in re.findall(r"(?m)^For (\S+) ", heading):
            texts[name] += text
        if "GNU GENERAL PUBLIC LICENSE" in text:
            yield f"the GPL is among the notices: {heading}"
    for name, text in texts.items():
        if not re.search(r"(?i)permission|redistribution|apache license", text):
            yield f"{name} has no license text"
    for name, words in NOTICES.items():
        if words not in texts.get(name, ""):
            yield f"the notice of {name} lacks {words!r}"
    for name in sorted(NOT_LINKED & texts.keys()):
        yield f"{name} has a notice, but is not linked"


def problems(directory):
    return [*manual_problems(directory), *notice_problems(directory)]


def problems_of_new_documents():
    with tempfile.TemporaryDirectory(prefix="kv-documents-") as directory:
        subprocess.run([ROOT / "deploy/documents", directory], check=True)
        return problems(Path(directory))


if __name__ == "__main__":
    found = problems(Path(sys.argv[1])) if sys.argv[1:] else problems_of_new_documents()
    if found:
        sys.exit("\n".join(found))
    print("the documents are complete")
