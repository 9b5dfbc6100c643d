---
- name: Configure this server
  ansible.builtin.import_tasks: configure.yml

- name: Install the package
  ansible.builtin.import_tasks: install.yml

- name: Make this server a member of the mesh
  ansible.builtin.import_tasks: join.yml

- name: Prepare this server for its groups
  ansible.builtin.command:
    argv: >-
      {{ ['baton', '-o', 'json', 'server', 'prepare', '--file', '-', '--yes']
         + (['--dry-run'] if ansible_check_mode else [])
         + (['--allow-removal'] if baton_allow_removal | bool else [])
         + (['--keep-config'] if baton_config | length > 0 else []) }}
    stdin: "{{ item if item is string else item | to_json }}"
  loop: "{{ baton_documents }}"
  register: baton_preparation
  changed_when: baton_preparation.rc == 0 and (baton_preparation.stdout_lines | last | from_json).changed
  check_mode: false
  when: baton_mesh_file.stat.exists or not ansible_check_mode
