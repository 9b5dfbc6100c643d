#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

DOCUMENTATION = r"""
module: info
short_description: Show the state of a mesh
version_added: 0.1.0
description:
  - Returns what C(baton status), C(baton server list), C(baton group list) and C(baton release list) show.
  - Any server of the mesh can answer.
author:
  - The baton project (!UNKNOWN)
extends_documentation_fragment:
  - baton.mesh.baton
"""

EXAMPLES = r"""
- name: Look at the mesh
  baton.mesh.info:
  register: mesh

- name: Stop if a server of the group web is down
  ansible.builtin.assert:
    that: item.unavailable | length == 0
    fail_msg: "{{ item.unavailable }}"
  loop: "{{ mesh.groups | selectattr('name', 'eq', 'web') }}"
"""

RETURN = r"""
status:
  description: The mesh, as this server sees it. The name of the mesh and of the server are null before it is a member.
  returned: if baton is installed
  type: dict
  sample:
    mesh: acme
    node: web1
    members: 3
    connected: 3
    leader: web1
    voters: [lb1, web1, web2]
    voters_to_spare: 1
    maintenance: []
nodes:
  description: Members of the mesh.
  returned: always
  type: list
  elements: dict
  sample:
    - name: web1
      role: member
      votes: true
      connected: true
      groups: [web]
      addresses: ["10.0.0.11:7400"]
groups:
  description: Groups, with the version that each one runs and the members that are out of service.
  returned: always
  type: list
  elements: dict
  sample:
    - name: web
      service: shop
      version: v42
      members: 2
      serving: 2
      unavailable: {}
      max_unavailable: "1"
releases:
  description: Releases that the mesh knows.
  returned: always
  type: list
  elements: dict
  sample:
    - service: shop
      version: v42
      size_bytes: 69206016
      registered: true
"""

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.baton.mesh.plugins.module_utils.cli import Baton


def main():
    module = AnsibleModule(argument_spec={}, supports_check_mode=True)
    baton = Baton(module, if_missing=dict(changed=False, nodes=[], groups=[], releases=[]))
    status = baton.ask("status")
    groups = status.pop("groups")
    module.exit_json(
        changed=False,
        status=status,
        nodes=baton.ask("server", "list"),
        groups=groups,
        releases=baton.ask("release", "list"),
    )


if __name__ == "__main__":
    main()
