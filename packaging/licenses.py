#!/usr/bin/env python3
"""Prints the libraries that the program contains, each with its license, and then the texts of these licenses."""

import json
import subprocess
from pathlib import Path

TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu", "aarch64-apple-darwin")
FILE_NAMES = ("license", "licence", "copying", "copyright", "notice")


def cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked"]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def main() -> None:
    targets = [f"--target={target}" for target in TARGETS]
    tree = cargo("tree", "--package=baton", "--edges=normal,no-proc-macro", "--prefix=none", *targets)
    used = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    platforms = [f"--filter-platform={target}" for target in TARGETS]
    packages = json.loads(cargo("metadata", "--format-version=1", *platforms))["packages"]

    print("baton contains these libraries. The texts of their licenses follow the list.\n")
    texts: dict[str, list[str]] = {}
    for package in sorted(packages, key=lambda it: (it["name"], it["version"])):
        name = f"{package['name']} v{package['version']}"
        if name not in used or package["source"] is None:
            continue
        print(f"{name}: {package['license']}")
        for file in sorted(Path(package["manifest_path"]).parent.iterdir()):
            if file.is_file() and file.name.lower().startswith(FILE_NAMES):
                texts.setdefault(file.read_text(encoding="utf-8", errors="replace").strip(), []).append(name)
    for text, names in texts.items():
        print(f"\n{'=' * 80}\n{', '.join(names)}\n\n{text}")


if __name__ == "__main__":
    main()
