---
baton_witness: false
baton_config: {}
baton_recovery_key_file: "{{ playbook_dir }}/{{ baton_mesh }}.recovery-key"
baton_documents: []
baton_allow_removal: false
