#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

DOCUMENTATION = r"""
module: rollout
short_description: Install a version on the servers of a group
version_added: 0.1.0
description:
  - Installs a version on one server after the other, and waits for the end, as C(baton deploy) does.
  - At no time are more servers down than the policy of the group allows. See M(baton.mesh.group).
  - If a server does not get ready, all of them return to the previous version, and the module fails with the reason.
  - If a rollout of this version is in progress already, the module waits for its end.
author:
  - The baton project (!UNKNOWN)
options:
  group:
    description: Group to update.
    type: str
    required: true
  version:
    description: Version that the group is to run. O(project) or M(baton.mesh.release) makes it known to the mesh.
    type: str
    required: true
  project:
    description:
      - Directory with a C(baton.toml) on the managed server, or a git repository such as V(github:acme/shop@v42).
      - If the version is new to the mesh, it is made from this project, after its C([build]). Other files need another version.
    type: str
  rollback:
    description:
      - Allow a return to a version that the group has run before.
      - A return runs no tasks, such as database migrations.
    type: bool
    default: false
  error_guard:
    description:
      - With V(false), this release is not judged by its failed requests, for example because it is a maintenance page.
      - V(true) does not turn on a guard that is off for the group. It has no effect with O(rollback=true).
    type: bool
    default: true
  queue:
    description:
      - If a rollout of another version is under way, wait for its end, for up to O(timeout), instead of failing.
      - It has no effect with O(rollback=true).
    type: bool
    default: false
  wait:
    description: Whether to wait for the end of the rollout.
    type: bool
    default: true
  timeout:
    description: How long to wait, such as V(30m). The rollout continues after this time.
    type: str
    default: 1h
attributes:
  diff_mode:
    support: full
extends_documentation_fragment:
  - baton.mesh.baton
notes:
  - Run the module on one server that may manage the group, such as the one that founded the mesh.
seealso:
  - module: baton.mesh.release
  - module: baton.mesh.group
"""

EXAMPLES = r"""
- name: Build and install version 42
  baton.mesh.rollout:
    group: web
    project: /srv/shop
    version: v42

- name: Go back to version 41
  baton.mesh.rollout:
    group: web
    version: v41
    rollback: true
"""

RETURN = r"""
rollout:
  description: State of the rollout at its end. With O(wait=false), only its id and its group.
  returned: if a rollout was started or awaited
  type: dict
  sample:
    id: r7
    group: web
    version: v42
    previous: v41
    phase: done
    reason: null
    arrived: 2
    total: 2
rc:
  description:
    - Exit code of baton.
    - V(3) means that the rollout failed, and all servers run the previous version again. V(4) means that it waits for a person,
      and V(7) that it goes on after O(timeout).
  returned: on failure
  type: int
  sample: 3
"""

import os

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.baton.mesh.plugins.module_utils.cli import Answer, Baton


def is_under_way(last, version):
    """Returns whether the last rollout of a group still installs the version."""
    return last is not None and not last["over"] and not last["back"] and last["version"] == version


def deploy_options(params: dict) -> list:
    """Returns the options of `baton deploy`."""
    flags = {"--no-wait": not params["wait"], "--no-error-guard": not params["error_guard"], "--queue": params["queue"]}
    return ["-g", params["group"], "--timeout", params["timeout"]] + [flag for flag, is_set in flags.items() if is_set]


def deploy_project(baton: Baton, params: dict) -> Answer:
    """Deploys a project as a new version."""
    project = params["project"]
    arguments = ["deploy", "--version=" + params["version"]] + deploy_options(params)
    if os.path.isdir(project):
        return baton.run(*arguments, cwd=project)
    return baton.run(*arguments, "--", project)


def finish(baton: Baton, answer: Answer, diff: dict) -> None:
    """Ends the module with the result of a rollout."""
    if answer.code == 0:
        baton.module.exit_json(changed=True, rollout=answer.data, diff=diff)
    # If baton prints the rollout at its end, the reason is there, and standard error has only the output of the build.
    if "phase" not in (answer.data or {}):
        baton.fail(answer)
    answer.message = "%(phase)s: %(reason)s" % answer.data
    baton.fail(answer, rollout=answer.data)


def to_arguments(params, last):
    """Returns the command that brings the group to the version."""
    group, version = params["group"], params["version"]
    limits = ["--timeout", params["timeout"]]
    if is_under_way(last, version):
        return ["rollout", "show", "-g", group] + (["--wait"] + limits if params["wait"] else [])
    if not params["wait"]:
        limits.append("--no-wait")
    if not params["rollback"]:
        return ["deploy", version] + deploy_options(params)
    arguments = ["rollback", "-g", group] + limits
    # Without --to, baton turns a rollout back that is still in progress.
    if last is not None and not last["over"] and last["previous"] == version:
        return arguments
    return arguments + ["--to", version]


def main():
    module = AnsibleModule(
        argument_spec=dict(
            group=dict(type="str", required=True),
            version=dict(type="str", required=True),
            project=dict(type="str"),
            rollback=dict(type="bool", default=False),
            error_guard=dict(type="bool", default=True),
            queue=dict(type="bool", default=False),
            wait=dict(type="bool", default=True),
            timeout=dict(type="str", default="1h"),
        ),
        supports_check_mode=True,
    )
    group, version = module.params["group"], module.params["version"]
    baton = Baton(module, if_missing=dict(changed=True))
    planned = baton.run("plan", version, "-g", group)
    plan = planned.data
    if plan is None and module.params["project"]:
        diff = dict(before=dict(), after=dict(version=version))
        if module.check_mode:
            module.exit_json(changed=True, diff=diff)
        finish(baton, deploy_project(baton, module.params), diff)
    if plan is None:
        if not module.check_mode:
            baton.fail(planned)
        # An earlier task may have made the release or the group, if this were no check.
        module.warn("This fails, unless an earlier task changes it: %s" % planned.message)
        module.exit_json(changed=True, msg=planned.message)
    conflict = any(problem["kind"] == "conflict" for problem in plan["problems"])
    waits = plan["installs"] or plan["restarts"] or plan["tasks"] or conflict
    diff = dict(before=dict(version=plan["previous"]), after=dict(version=version))
    if plan["previous"] == version and not waits:
        module.exit_json(changed=False, diff=diff)
    for problem in plan["problems"]:
        servers = "on %s: " % ", ".join(problem["servers"]) if problem["servers"] else ""
        if not problem["blocks"]:
            module.warn(servers + problem["problem"])
        # The plan is that of a deployment, which does not go back.
        elif module.check_mode and not module.params["rollback"]:
            module.warn("This is blocked now: %s%s" % (servers, problem["problem"]))
    if module.check_mode:
        module.exit_json(changed=True, diff=diff)
    # A group without any rollout has no status.
    last = baton.run("rollout", "show", "-g", group).data
    finish(baton, baton.run(*to_arguments(module.params, last)), diff)


if __name__ == "__main__":
    main()
