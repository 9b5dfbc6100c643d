---
argument_specs:
  main:
    short_description: Install baton, and make the hosts of the play a mesh
    description:
      - The first host of the play founds the mesh. All others join it.
      - The hosts must reach each other on tcp/7400.
    author:
      - The baton project
    version_added: 0.1.0
    options:
      baton_package:
        description:
          - The C(.deb) or C(.rpm) of baton, as a path on the controller or as a URL.
          - With O(baton_version), the directory or URL that has the files of that release.
        type: str
        required: true
      baton_version:
        description: Version of baton. Each host gets the package of that release for its system and processor.
        type: str
      baton_package_checksum:
        description: Checksum of a package from a URL, such as V(sha256:9f86d0…).
        type: str
      baton_mesh:
        description: Name of the mesh.
        type: str
        required: true
      baton_founder:
        description:
          - Host that founds the mesh, by its name in the inventory. Only this host can let others join.
          - Without this variable, it is the first host of the play. Set it to add servers with C(--limit).
        type: str
      baton_recovery_key_file:
        description:
          - File on the controller that gets the recovery key of a new mesh. Without this key, no other server can take the place of
            the founder.
          - By default, the file lies beside the playbook, and is named after the mesh.
        type: path
      baton_witness:
        description: Whether the server only votes, and runs no service, such as the machine of the load balancer.
        type: bool
        default: false
      baton_config:
        description:
          - Content of C(/etc/baton/node.toml). C(baton config example) explains each key.
          - If the dictionary is empty, the role leaves the file alone.
          - The server may take part in the groups that C(groups) and C(balancer) name. If there are none, it may take part in
            all.
        type: dict
        default: {}
      baton_documents:
        description:
          - Groups, each as a dictionary or as the text that C(baton group show) prints.
          - The role installs and writes what this server needs for its part in each, such as Docker, or nginx with the domains.
        type: list
        elements: raw
        default: []
      baton_allow_removal:
        description: Whether these documents may close a domain or a port on this server, or move a domain between groups.
        type: bool
        default: false
