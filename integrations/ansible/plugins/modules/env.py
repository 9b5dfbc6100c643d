#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

# Ansible wants this first line in a file that is not executable.
# ruff: noqa: EXE001

from __future__ import annotations

DOCUMENTATION = r"""
module: env
short_description: Set the variables and secrets of a group
version_added: 0.1.0
description:
  - Sets variables on all servers of a group in one rollout, as C(baton env import) does. Other variables stay.
  - If the service fails with them, the old values return, and the task fails.
author:
  - The baton project (!UNKNOWN)
options:
  group:
    description: Name of the group.
    type: str
    required: true
  variables:
    description: Value of each variable. V(null) removes one.
    type: dict
    required: true
  build:
    description: Whether builds get these variables, too. By default, each one stays as it is.
    type: bool
  restart:
    description: Whether a change restarts the servers in turn. Otherwise the next deployment brings it.
    type: bool
    default: true
attributes:
  diff_mode:
    support: none
extends_documentation_fragment:
  - baton.mesh.baton
notes:
  - Run the module on one server that can read the present values and may set them, such as the one that founded the mesh.
  - On a server that cannot read them, each run is a change.
"""

EXAMPLES = r"""
- name: Give the shop its secrets
  baton.mesh.env:
    group: web
    variables:
      STRIPE_KEY: "{{ vault_stripe_key }}"
      OLD_KEY: null
"""

RETURN = r"""
names:
  description: Names of the variables that have changed.
  returned: if baton is installed
  type: list
  elements: str
  sample: [STRIPE_KEY]
"""

import re

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]
from ansible_collections.baton.mesh.plugins.module_utils.cli import Baton  # type: ignore[import-not-found]

ESCAPES: dict[int, str] = str.maketrans({"\\": "\\\\", '"': '\\"', "$": "\\$", "\n": "\\n", "\r": "\\r"})


def to_dotenv(values: dict[str, object]) -> str:
    """Returns a file from which baton reads these very values. YAML makes a boolean of true, which is meant in small letters."""
    texts = {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in values.items()}
    return "".join(f'{name}="{text.translate(ESCAPES)}"\n' for name, text in texts.items())


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "group": {"type": "str", "required": True},
            "variables": {"type": "dict", "required": True, "no_log": True},
            "build": {"type": "bool"},
            "restart": {"type": "bool", "default": True},
        },
        supports_check_mode=True,
    )
    group, variables, build = (module.params[name] for name in ("group", "variables", "build"))
    if not all(re.fullmatch(r"\w+", name) for name in variables):
        module.fail_json(msg="The name of a variable has only letters, digits and _")
    baton = Baton(module, if_missing={"changed": True})
    if module.check_mode and group not in (known["name"] for known in baton.ask("group", "list")):
        module.exit_json(changed=True, names=sorted(variables))
    values = {name: value for name, value in variables.items() if value is not None}
    present = [variable["name"] for variable in baton.ask("env", "list", "--group", group)]
    removed = [name for name in present if name in variables and name not in values]
    command = ["env", "import", "--group", group] + ([] if build is None else [f"--build={str(build).lower()}"])
    differing = baton.ask(*command, "--dry-run", data=to_dotenv(values))["changed"] if values else []
    deferred = [] if module.params["restart"] else ["--no-restart"]
    if removed and not module.check_mode:
        baton.ask("env", "unset", "--group", group, *(["--no-restart"] if differing else deferred), *removed)
    if differing and not module.check_mode:
        baton.ask(*command, *deferred, data=to_dotenv(values))
    module.exit_json(changed=bool(removed or differing), names=sorted(removed + differing))


if __name__ == "__main__":
    main()
