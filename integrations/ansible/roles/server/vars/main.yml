---
baton_package_file: /var/cache/baton/{{ baton_package | basename }}

baton_founding_host: "{{ baton_founder | default(ansible_play_hosts_all | first) }}"

# Hosts of the play that are in a mesh already.
baton_old_members: >-
  {{ ansible_play_hosts | map('extract', hostvars) | selectattr('baton_mesh_file', 'defined')
  | selectattr('baton_mesh_file.stat.exists') | map(attribute='inventory_hostname') }}

# Groups in which the server may take part. In the configuration, a balancer's group may be followed by its backend: web=shop.
baton_own_groups: "{{ baton_config.groups | default({}) | list }}"
baton_own_balancers: >-
  {{ (baton_config.balancer.groups | default([]) | map('split', '=') | map('first') | list) + (baton_config.balancer.nginx | default([])) }}
baton_rights: >-
  {{ (['--group'] | product(baton_own_groups) | flatten) + (['--balancer'] | product(baton_own_balancers) | flatten) }}

# Rights that this server lacks, if it is a member. Without `Only`, it has all.
baton_present_rights: "{{ baton_known.nodes | selectattr('name', 'eq', baton_known.status.node) | map(attribute='rights') | first }}"
baton_missing_groups: "{{ baton_own_groups | difference(baton_present_rights.groups.Only | default(baton_own_groups)) }}"
baton_missing_balancers: "{{ baton_own_balancers | difference(baton_present_rights.balancers.Only | default(baton_own_balancers)) }}"
