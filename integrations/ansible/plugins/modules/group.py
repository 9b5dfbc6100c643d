#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

DOCUMENTATION = r"""
module: group
short_description: Define a group, and set its rollout policy
version_added: 0.1.0
description:
  - Sets how many servers of a group may be down at once, and how a rollout proceeds, as C(baton group set) does.
  - Options that you leave out keep their values.
  - Names its servers, ports and paths, as C(baton group create) does. Servers, paths and vars that you leave out stay.
  - With O(document), it replaces all settings, as C(baton group apply) does. What the document leaves out gets its default.
author:
  - The baton project (!UNKNOWN)
options:
  name:
    description: Name of the group. It is created if it does not exist.
    type: str
    required: true
  document:
    description:
      - The whole group, as a dictionary or as the text that C(baton group show) prints. Only O(vars) can stand beside it.
      - Give the same document to the role P(baton.mesh.server#role) first, which prepares the servers.
    type: raw
  allow_removal:
    description: Whether O(document) may take away servers, balancers, domains, ports and paths.
    type: bool
    default: false
  servers:
    description: Servers of the mesh that run the service.
    type: list
    elements: str
  balancers:
    description: Servers of the mesh whose nginx or HAProxy sends users to the group.
    type: list
    elements: str
  port:
    description: Port of the service. For a new one, the servers restart in turn.
    type: int
  second_port:
    description: Port on which a new release starts beside the old one.
    type: int
  persist:
    description: Paths in the service's directory that outlast a release, such as V(uploads).
    type: list
    elements: str
  vars:
    description: Values of the placeholders in C(baton.toml). A change restarts the servers in turn. For secrets, see M(baton.mesh.env).
    type: dict
  max_unavailable:
    description:
      - How many servers may be down at once.
      - A count (V(2)), a percentage (V(10%)), which is rounded down, or both (V(2,10%)), of which the stricter one applies.
    type: str
  min_healthy:
    description: How long a service must stay ready before it counts as available, such as V(10s).
    type: str
  strategy:
    description: Way to the users, server by server (V(rolling)), by shares of the users (V(canary)), or all at once (V(blue-green)).
    type: str
    choices: [rolling, canary, blue-green]
  stages:
    description: Stages of a rollout, as growing percentages, such as V([5, 25, 100]).
    type: list
    elements: int
  soak:
    description: Length of the pause after each stage but the last, such as V(5m).
    type: str
  keep:
    description: How long blue keeps running after the switch to green, such as V(1h).
    type: str
  gates:
    description: Gates that a release must pass after each stage but the last, such as V([errors, approval]).
    type: list
    elements: str
  freeze:
    description:
      - Times at which the group takes no new release, such as V(Fri 15:00..Mon 08:00).
      - Write them as C(baton status) shows them. Otherwise the module reports a change in each run.
    type: list
    elements: str
  time_zone:
    description: Time zone of these times and of scheduled jobs, such as V(Europe/Berlin).
    type: str
  jobs:
    description: Whether the group runs the scheduled jobs of its releases.
    type: bool
  on_failure:
    description: How a rollout reacts when a server fails.
    type: str
    choices: [rollback, pause]
  error_guard:
    description: Whether a release that fails clearly more requests is stopped, and failed requests raise an alarm. A new group has it on.
    type: bool
  watch:
    description:
      - How long a rollout stays open after its last server, such as V(10m).
      - If the release crashes or fails requests meanwhile, it goes back.
    type: str
  allow_half:
    description: Whether half of the group or more may be down at once.
    type: bool
  allow_downtime:
    description: Whether the only server of the group may be down.
    type: bool
  allow_unproven:
    description: Whether O(min_healthy) may be V(0s).
    type: bool
attributes:
  diff_mode:
    support: full
extends_documentation_fragment:
  - baton.mesh.baton
notes:
  - Run the module on one server that may manage the group, such as the one that founded the mesh.
"""

EXAMPLES = r"""
- name: Restart one server after the other, and watch each one for 30 seconds
  baton.mesh.group:
    name: web
    max_unavailable: "1"
    min_healthy: 30s
"""

RETURN = r"""
policy:
  description: Policy of the group. Durations are in milliseconds.
  returned: if baton is installed
  type: dict
  sample:
    max_unavailable: "1"
    min_healthy_ms: 30000
    stages: [100]
    soak_ms: 0
    keep_ms: 900000
    on_failure: rollback
    error_guard: true
    watch_ms: 0
    allow_half: false
    allow_downtime: false
    allow_unproven: false
"""

import json
import re

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.baton.mesh.plugins.module_utils.cli import Baton

MILLISECONDS = {"ms": 1, "s": 1000, "m": 60000, "h": 3600000, "d": 86400000}


def to_milliseconds(duration):
    """Returns a duration such as 10s as baton reports it. baton itself refuses an invalid one."""
    parts = re.match(r"\s*(\d+)\s*(ms|s|m|h|d)\s*$", duration)
    return int(parts.group(1)) * MILLISECONDS[parts.group(2)] if parts else duration


def to_cap(text):
    """Returns a max_unavailable as baton reports it: first the count, then the percentage."""
    parts = [re.sub(r"\s", "", part) for part in text.split(",")]
    return ",".join(sorted(parts, key=lambda part: part.endswith("%")))


def wanted_policy(params):
    """Returns the given options, under the names and in the form in which baton reports the policy."""
    wanted = dict(
        max_unavailable=params["max_unavailable"] and to_cap(params["max_unavailable"]),
        min_healthy_ms=params["min_healthy"] and to_milliseconds(params["min_healthy"]),
        soak_ms=params["soak"] and to_milliseconds(params["soak"]),
        keep_ms=params["keep"] and to_milliseconds(params["keep"]),
        watch_ms=params["watch"] and to_milliseconds(params["watch"]),
    )
    for name in ("strategy", "stages", "gates", "freeze", "time_zone", "jobs", "error_guard", "on_failure", "allow_half", "allow_downtime", "allow_unproven"):
        wanted[name] = params[name]
    return dict((name, value) for name, value in wanted.items() if value is not None)


def to_arguments(params):
    """Returns the options of `baton group set`."""
    arguments = []
    for name in ("max_unavailable", "min_healthy", "strategy", "soak", "keep", "watch", "time_zone", "on_failure"):
        if params[name] is not None:
            arguments += ["--" + name.replace("_", "-"), params[name]]
    for name in ("stages", "gates", "freeze"):
        if params[name] is not None:
            arguments += ["--" + name, ",".join(str(item) for item in params[name]) or "none"]
    for name in ("jobs", "error_guard", "allow_half", "allow_downtime", "allow_unproven"):
        if params[name] is not None:
            arguments.append("--%s=%s" % (name.replace("_", "-"), str(params[name]).lower()))
    return arguments


def missing_definition(params, groups):
    """Returns the options of `baton group create` that the group lacks, and those of `baton group set` for its vars."""
    present = next((group.get("settings", {}) for group in groups if group["name"] == params["name"]), {})
    defined = ["--%s=%d" % (name.replace("_", "-"), params[name]) for name in ("port", "second_port") if params[name] not in (None, present.get(name))]
    for name, option in (("servers", "servers"), ("balancers", "balancer"), ("persist", "persist")):
        defined += ["--%s=%s" % (option, item) for item in params[name] or [] if item not in present.get(name, [])]
    values = (params["vars"] or {}).items()
    return defined, ["--var=%s=%s" % (name, value) for name, value in values if present.get("vars", {}).get(name) != str(value)]


def policy_of(groups, name):
    """Returns the policy of a group, or None if there is no such group."""
    for group in groups:
        if group["name"] == name:
            return dict(group.get("policy") or {}, max_unavailable=group["max_unavailable"])
    return None


def apply_document(module: AnsibleModule, baton: Baton) -> None:
    """Gives the group the settings of its document, and ends the module."""
    name, document = module.params["name"], module.params["document"]
    others = [key for key, value in module.params.items() if value is not None and key not in ("name", "document", "allow_removal", "vars")]
    if others:
        module.fail_json(msg="document has all settings: move %s into it" % ", ".join(sorted(others)))
    text = json.dumps({"name": name, **document}) if isinstance(document, dict) else str(document)
    plan = baton.ask("group", "apply", "--dry-run", "-", data=text)
    if plan["group"] != name:
        module.fail_json(msg="the document is that of %s, and not of %s" % (plan["group"], name))
    values = missing_definition(module.params, baton.ask("group", "list"))[1]
    if plan["changed"] and not module.check_mode:
        baton.ask("group", "apply", "--yes", "--prepared", *(["--allow-removal"] if module.params["allow_removal"] else []), "-", data=text)
    if values and not module.check_mode:
        baton.ask("group", "set", name, *values)
    diff = {side: {change["key"]: change[side] for change in plan["differences"]} for side in ("before", "after")}
    module.exit_json(changed=plan["changed"] or bool(values), policy=policy_of(baton.ask("group", "list"), name), diff=diff)


def main():
    module = AnsibleModule(
        argument_spec=dict(
            name=dict(type="str", required=True),
            document=dict(type="raw"),
            allow_removal=dict(type="bool", default=False),
            servers=dict(type="list", elements="str"),
            balancers=dict(type="list", elements="str"),
            port=dict(type="int"),
            second_port=dict(type="int"),
            persist=dict(type="list", elements="str"),
            vars=dict(type="dict"),
            max_unavailable=dict(type="str"),
            min_healthy=dict(type="str"),
            strategy=dict(type="str", choices=["rolling", "canary", "blue-green"]),
            stages=dict(type="list", elements="int"),
            soak=dict(type="str"),
            keep=dict(type="str"),
            gates=dict(type="list", elements="str"),
            freeze=dict(type="list", elements="str"),
            time_zone=dict(type="str"),
            jobs=dict(type="bool"),
            on_failure=dict(type="str", choices=["rollback", "pause"]),
            error_guard=dict(type="bool"),
            watch=dict(type="str"),
            allow_half=dict(type="bool"),
            allow_downtime=dict(type="bool"),
            allow_unproven=dict(type="bool"),
        ),
        supports_check_mode=True,
    )
    name = module.params["name"]
    baton = Baton(module, if_missing=dict(changed=True))
    if module.params["document"] is not None:
        apply_document(module, baton)
    groups = baton.ask("group", "list")
    before = policy_of(groups, name)
    after = dict(before or {}, **wanted_policy(module.params))
    defined, values = missing_definition(module.params, groups)
    changed = before != after or bool(defined or values)
    if changed and not module.check_mode:
        if defined or before is None:
            baton.ask("group", "create", name, *defined)
        baton.ask("group", "set", name, *to_arguments(module.params), *values)
        after = policy_of(baton.ask("group", "list"), name)
    module.exit_json(changed=changed, policy=after, diff=dict(before=before or {}, after=after))


if __name__ == "__main__":
    main()
