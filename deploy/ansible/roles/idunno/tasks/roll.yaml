# A node that has not passed its check may be what is wrong, so it can always be changed.
- name: Check that the cluster can spare the node
  ansible.builtin.include_tasks: check.yaml
  vars:
    idunno_tolerated: [all]
    idunno_verdict: >-
      {{ inventory_hostname }} was not restarted, because the cluster has a problem.
      If the cluster has settled and the problem may stay, add `-e idunno_force=true`.
  when: idunno_found.outdated and idunno_found.checked

- name: Restart the node
  ansible.builtin.include_tasks: start.yaml
  vars:
    idunno_before: "{{ (idunno_check.stdout_lines if idunno_force | bool else []) if idunno_found.checked else ['others'] }}"
  when: idunno_found.outdated

- name: Check the node
  ansible.builtin.include_tasks: check.yaml
  vars:
    idunno_tolerated: "{{ idunno_found.before | default(['others']) }}"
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
