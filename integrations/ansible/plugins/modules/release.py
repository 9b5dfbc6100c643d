#!/usr/bin/python
# Copyright: (c) The baton project
# Apache License 2.0 (see LICENSE or https://www.apache.org/licenses/LICENSE-2.0)

DOCUMENTATION = r"""
module: release
short_description: Make a release, and spread it to the servers
version_added: 0.1.0
description:
  - Makes a release from a directory, a release file or a git repository, as C(baton release seed) does.
  - The servers fetch the release, and no service changes. To install it, use M(baton.mesh.rollout).
  - A build needs the variables of a group. For a project with a C([build]), use O(baton.mesh.rollout#module:project) instead.
author:
  - The baton project (!UNKNOWN)
options:
  source:
    description:
      - Directory with a C(baton.toml), or file that C(baton release sign) has written, on the managed server.
      - Or the address of a git repository, such as V(github:acme/shop@v42) or V(git+ssh://git@git.example.org/shop#main).
    type: str
    required: true
  version:
    description:
      - Version of the release. Other files need another version.
      - Required for a directory. A release file has a version already. For a repository, the default is the tag or the commit.
    type: str
  service:
    description: Service that the release is for, instead of the one in C(baton.toml).
    type: str
attributes:
  check_mode:
    support: partial
    details:
      - Check mode compares names and versions, and reads no files. It reports a change for the branch of a repository, because
        only git knows its newest commit.
extends_documentation_fragment:
  - baton.mesh.baton
notes:
  - Run the module on one server that may manage the group, such as the one that founded the mesh.
seealso:
  - module: baton.mesh.rollout
"""

EXAMPLES = r"""
- name: Copy the files to the server that makes the release
  ansible.builtin.copy:
    src: build/
    dest: /srv/build/
    mode: preserve

- name: Make a release from them
  baton.mesh.release:
    source: /srv/build
    version: v42

- name: Make a release from a tag on GitHub
  baton.mesh.release:
    source: github:acme/shop@v42
"""

RETURN = r"""
release:
  description: The release.
  returned: except in check mode
  type: dict
  sample:
    release: 3f9a2c0d
    service: shop
    version: v42
    files: 412
    size_bytes: 69206016
    known: false
    registered: true
"""

import os
import re

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.baton.mesh.plugins.module_utils.cli import Baton


def is_known(release, source, version, service):
    """Returns whether a release probably is the one that the source would give."""
    if service not in (None, release["service"]):
        return False
    if version is not None:
        return release["version"] == version
    if os.path.basename(source) == "%s-%s.release" % (release["service"], release["version"]):
        return True
    # The reference after a repository's address is a tag, a branch or a commit.
    reference = re.split("[@#]", source)[-1]
    return release["version"] == reference


def main():
    module = AnsibleModule(
        argument_spec=dict(
            source=dict(type="str", required=True),
            version=dict(type="str"),
            service=dict(type="str"),
        ),
        supports_check_mode=True,
    )
    source, version, service = (module.params[name] for name in ("source", "version", "service"))
    baton = Baton(module, if_missing=dict(changed=True))
    if os.path.isdir(source) and version is None:
        # baton would name the release after the time, and each run would make another one.
        module.fail_json(msg="%s is a directory: name the version of its release" % source)
    if module.check_mode:
        releases = baton.ask("release", "list")
        known = any(is_known(release, source, version, service) for release in releases)
        module.exit_json(changed=not known)
    arguments = [source]
    for option, value in (("--version", version), ("--service", service)):
        if value is not None:
            arguments += [option, value]
    release = baton.ask("release", "seed", *arguments)
    module.exit_json(changed=not release["known"], release=release)


if __name__ == "__main__":
    main()
