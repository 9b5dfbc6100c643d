---
- name: Restart the daemon if its configuration has changed
  ansible.builtin.meta: flush_handlers

- name: Start the daemon of a member
  ansible.builtin.systemd_service:
    name: baton
    state: started
    enabled: true
  when: baton_mesh_file.stat.exists

- name: Found the mesh
  ansible.builtin.import_tasks: found.yml
  when:
    - inventory_hostname == baton_founding_host
    - not baton_mesh_file.stat.exists

- name: Ask this server whether it is a member
  baton.mesh.info:
  register: baton_known
  failed_when: false
  # The daemon of a member may have just started.
  until: baton_known.status is defined or not baton_mesh_file.stat.exists or ansible_check_mode
  retries: 10
  delay: 1

- name: Join the mesh
  when: baton_known.status.node | default(none) is none
  block:
    - name: Make a token for this server
      ansible.builtin.command:
        argv: "{{ ['baton', 'token'] + baton_rights + (['--witness'] if baton_witness else []) }}"
      delegate_to: "{{ baton_founding_host }}"
      register: baton_token
      changed_when: true
      failed_when: false
      no_log: true

    - name: Give the token to this server
      ansible.builtin.command:
        cmd: baton join
        stdin: "{{ baton_token.stdout | default('') }}"
      register: baton_join
      changed_when: true
      failed_when: false
      no_log: true
      when: baton_token.rc | default(0, true) == 0

    # The tasks above show no messages, because these could contain the token.
    - name: Report why this server cannot join
      ansible.builtin.fail:
        msg: "{{ baton_join.stderr | default(baton_token.stderr) }}"
      when: baton_token.rc | default(0, true) != 0 or baton_join.rc | default(0, true) != 0

- name: Let a member take part in further groups
  ansible.builtin.command:
    argv: "{{ ['baton', 'server', 'allow', baton_known.status.node] + baton_rights }}"
  delegate_to: "{{ baton_founding_host }}"
  changed_when: true
  when:
    - baton_known.status.node | default(none) is not none
    - (baton_missing_groups + baton_missing_balancers) | length > 0
