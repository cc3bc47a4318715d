# A node that has not passed its check may be what is wrong, so it can always be changed.
- name: Check that the cluster can spare the node
  ansible.builtin.include_tasks: check.yaml
  vars:
    idunno_verdict: >-
      {{ inventory_hostname }} was not restarted, because the cluster has a problem.
      If this run is meant to fix it, add `-e idunno_force=true`.
  when: idunno_found.outdated and idunno_found.checked

- name: Restart the node
  ansible.builtin.include_tasks: start.yaml
  when: idunno_found.outdated

- name: Check the node
  ansible.builtin.include_tasks: check.yaml
  vars:
    idunno_verdict: >-
      The check fails since {{ inventory_hostname }} was started, so no further node was restarted.
      Fix the cause, or put the inventory back as it was, and run the playbook again.
      If several nodes have to change before the check can pass, add `-e idunno_force=true`.
  when: not idunno_found.checked

- name: Record that the node has passed
  ansible.builtin.copy:
    content: "{{ {'applied': idunno_wanted, 'checked': true} | to_json }}"
    dest: "{{ idunno_prefix }}/state.json"
    mode: "0600"
  when: not idunno_found.checked
