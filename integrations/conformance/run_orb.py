"""Packs the orb as `circleci orb pack` does, and runs one of its commands as a CircleCI job would.

Usage: run_orb.py pack ORB-DIRECTORY EXAMPLE > config.yml
       run_orb.py COMMAND ORB-DIRECTORY BASH_ENV-FILE [PARAMETER=VALUE …]
       run_orb.py example ORB-DIRECTORY BASH_ENV-FILE PROGRAM
`example` runs the job of the example `deploy` in a checkout of the present directory.
`pack` prints a configuration that contains the packed orb, and the workflow of the example.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml


def include(value, root):
    """Replaces each directive <<include(FILE)>> with the text of the file."""
    if isinstance(value, dict):
        return {key: include(item, root) for key, item in value.items()}
    if isinstance(value, list):
        return [include(item, root) for item in value]
    found = re.fullmatch(r"<<\s*include\(([-\w/.]+)\)\s*>>", value) if isinstance(value, str) else None
    return (root / found[1]).read_text().replace("<<", r"\<<") if found else value


def pack(root):
    orb = yaml.safe_load((root / "@orb.yml").read_text())
    for kind in ("commands", "jobs", "examples"):
        files = sorted((root / kind).glob("*.yml"))
        orb[kind] = {file.stem: include(yaml.safe_load(file.read_text()), root) for file in files}
    return orb


def config(orb, name):
    """Returns the example as a configuration that brings the orb itself instead of naming it."""
    example = orb["examples"][name]["usage"]
    inline = {key: orb[key] for key in ("commands", "jobs")}
    return example | {"orbs": {"baton": inline}}


def run(command, bash_env, given):
    parameters = command["parameters"]
    unknown = given.keys() - parameters.keys()
    if unknown:
        sys.exit(f"the command has no parameters {unknown}")
    values = {name: definition.get("default") for name, definition in parameters.items()} | given
    missing = [name for name, value in values.items() if value is None]
    if missing:
        sys.exit(f"the command needs the parameters {missing}")

    # In the environment of a step, CircleCI writes a boolean as 1 or 0.
    values = {name: int(value) if isinstance(value, bool) else value for name, value in values.items()}

    def text(value):
        return re.sub(r"<<\s*parameters\.(\w+)\s*>>", lambda found: str(values[found[1]]), value)

    code = 0
    for step in command["steps"]:
        if step.keys() & {"restore_cache", "save_cache"}:
            continue
        step = step["run"]
        if code and step.get("when") != "always":
            continue
        environment = {name: text(value) for name, value in step["environment"].items()} | {"BASH_ENV": bash_env}
        with tempfile.NamedTemporaryFile("w", suffix=".sh") as script:
            script.write(step["command"].replace(r"\<<", "<<"))
            script.flush()
            result = subprocess.run(["bash", "-eo", "pipefail", script.name], env=os.environ | environment)
        code = code or result.returncode
    return code


def run_example(orb: dict, bash_env: str, program: str) -> int:
    [entry] = orb["examples"]["deploy"]["usage"]["workflows"]["deploy"]["jobs"]
    job, given = orb["jobs"]["deploy"], entry["baton/deploy"] | {"program": program}
    values = {f"<< parameters.{name} >>": given.get(name, it.get("default")) for name, it in job["parameters"].items()}
    *conditional, last = job["steps"]
    assert [step["when"]["steps"] for step in conditional if values[step["when"]["condition"]]] == [["checkout"]]
    with tempfile.TemporaryDirectory() as checkout:
        subprocess.run(["git", "clone", "-q", ".", checkout], check=True)
        os.chdir(checkout)
        return run(orb["commands"]["rollout"], bash_env, {name: values[text] for name, text in last["rollout"].items()})


if __name__ == "__main__":
    packed = pack(Path(sys.argv[2]))
    if sys.argv[1] == "pack":
        yaml.safe_dump(config(packed, sys.argv[3]), sys.stdout, sort_keys=False, width=1000)
    elif sys.argv[1] == "example":
        sys.exit(run_example(packed, *sys.argv[3:]))
    else:
        command = packed["commands"][sys.argv[1]]
        sys.exit(run(command, sys.argv[3], dict(argument.split("=", 1) for argument in sys.argv[4:])))
