#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

DOCUMENTATION = r"""
module: guard
short_description: Run a command while the server is out of service
version_added: 0.1.0
description:
  - Waits until the other servers can do without this one, takes it out of its load balancers, and runs the command. Then waits
    until all its services are in use again. C(baton guard) does the same.
  - Run the module on all servers at the same time. They take turns, also with rollouts.
author:
  - The baton project (!UNKNOWN)
options:
  command:
    description: Command with its arguments. No shell reads it, so V(|) and V($HOME) have no effect.
    type: str
  argv:
    description: Command as a list of words.
    type: list
    elements: str
  upgrade:
    description: Install the updates of all packages with apt, instead of a command. Edited configuration files stay.
    type: bool
  group:
    description: Refuse to run the command if the server is not in this group.
    type: str
  timeout:
    description: How long to wait for the permission, such as V(12h). All servers must be able to take their turn within this time.
    type: str
    default: 1h
  creates:
    description: Do nothing if this file exists.
    type: path
  removes:
    description: Do nothing unless this file exists.
    type: path
  chdir:
    description: Directory in which the command runs.
    type: path
attributes:
  check_mode:
    support: partial
    details:
      - Check mode runs no command. It reports a change unless O(creates) or O(removes) show that there is nothing to do.
extends_documentation_fragment:
  - baton.mesh.baton
notes:
  - To reboot servers, use M(ansible.builtin.reboot) with C(reboot_command=/usr/bin/baton guard --reboot).
seealso:
  - module: ansible.builtin.command
"""

EXAMPLES = r"""
- name: Update the packages on one server after the other
  baton.mesh.guard:
    upgrade: true
    group: web
    timeout: 12h
  register: update
  changed_when: update.stdout is not search('(?m)^0 upgraded')
"""

RETURN = r"""
stdout:
  description: Output of the command.
  returned: if the command was run
  type: str
  sample: ""
stderr:
  description: Errors of the command, and the messages of baton.
  returned: if the command was run
  type: str
  sample: web1 is back in service
rc:
  description:
    - Exit code of the command if it has failed. Its server then stays out of service until C(baton return).
    - Otherwise the exit code of baton. V(4) means that the command has succeeded, and the services do not get ready. V(7) means that
      the command was not run within O(timeout).
  returned: if the command was run, or refused
  type: int
  sample: 0
"""

import os
import shlex

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.baton.mesh.plugins.module_utils.cli import Baton, message_of


def reason_to_skip(params):
    """Returns why there is nothing to do, or None."""
    creates, removes = params["creates"], params["removes"]
    if creates and os.path.exists(creates):
        return "%s exists" % creates
    if removes and not os.path.exists(removes):
        return "%s does not exist" % removes
    return None


def main():
    module = AnsibleModule(
        argument_spec=dict(
            command=dict(type="str"),
            argv=dict(type="list", elements="str"),
            upgrade=dict(type="bool"),
            group=dict(type="str"),
            timeout=dict(type="str", default="1h"),
            creates=dict(type="path"),
            removes=dict(type="path"),
            chdir=dict(type="path"),
        ),
        mutually_exclusive=[("command", "argv", "upgrade")],
        required_one_of=[("command", "argv", "upgrade")],
        supports_check_mode=True,
    )
    params = module.params
    baton = Baton(module, if_missing=dict(changed=True))
    nothing_to_do = reason_to_skip(params)
    if nothing_to_do or module.check_mode:
        module.exit_json(changed=not nothing_to_do, msg=nothing_to_do or "the command was not run")
    arguments = [baton.program, "guard", "--timeout", params["timeout"]]
    if params["group"]:
        arguments += ["--group", params["group"]]
    work = ["--upgrade"] if params["upgrade"] else ["--"] + (params["argv"] or shlex.split(params["command"] or ""))
    # The standard output belongs to the command, so baton is not asked for JSON.
    code, stdout, stderr = module.run_command(arguments + work, cwd=params["chdir"], expand_user_and_vars=False)
    baton.warn(stderr)
    result = dict(rc=code, stdout=stdout, stderr=stderr)
    if code != 0:
        module.fail_json(msg=message_of(stderr), **result)
    module.exit_json(changed=True, **result)


if __name__ == "__main__":
    main()
