"""Runs the steps of a composite action as a GitHub runner would.

Usage: run_action.py ACTION.YML OUTPUT-FILE SUMMARY-FILE [INPUT=VALUE …]
The exit code is that of the first failed step. The outputs of the action are written also after a failure.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml


def evaluate(text, contexts):
    """Replaces each expression. An expression that is not in `contexts` is an error."""
    return re.sub(r"\$\{\{\s*([\w.-]+)\s*\}\}", lambda found: contexts[found[1]], text)


def run(path, output, summary, given):
    action = yaml.safe_load(Path(path).read_text())
    contexts = {"github.sha": os.environ["GITHUB_SHA"], "github.action_repository": ""}
    unknown = given.keys() - action["inputs"].keys()
    if unknown:
        sys.exit(f"the action has no inputs {unknown}")
    for name, definition in action["inputs"].items():
        if definition.get("required") and name not in given:
            sys.exit(f"the action needs the input {name}")
        value = given.get(name, definition.get("default", ""))
        contexts[f"inputs.{name}"] = evaluate(value, contexts)

    code = 0
    # The only other action keeps a cache.
    for step in filter(lambda step: "uses" not in step, action["runs"]["steps"]):
        with tempfile.TemporaryDirectory() as folder:
            script, outputs = Path(folder, "step.sh"), Path(folder, "outputs")
            script.write_text(step["run"])
            outputs.touch()
            environment = {name: evaluate(value, contexts) for name, value in step.get("env", {}).items()}
            environment |= {
                "GITHUB_ACTION_PATH": str(Path(path).resolve().parent),
                "GITHUB_OUTPUT": str(outputs),
                "GITHUB_STEP_SUMMARY": str(summary),
            }
            assert step["shell"] == "bash"
            command = ["bash", "--noprofile", "--norc", "-eo", "pipefail", str(script)]
            code = subprocess.run(command, env=os.environ | environment).returncode
            for line in outputs.read_text().splitlines():
                name, value = line.split("=", 1)
                contexts[f"steps.{step['id']}.outputs.{name}"] = value
        if code:
            break
    results = {name: evaluate(definition["value"], contexts) for name, definition in action["outputs"].items()}
    Path(output).write_text("".join(f"{name}={value}\n" for name, value in results.items()))
    return code


if __name__ == "__main__":
    sys.exit(run(*sys.argv[1:4], dict(argument.split("=", 1) for argument in sys.argv[4:])))
