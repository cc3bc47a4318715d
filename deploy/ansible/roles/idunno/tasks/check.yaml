- name: Wait until the cluster serves its models
  ansible.builtin.command:
    argv: "{{ idunno_client + ['status', '--check', '--wait=%s' % idunno_wait_s] }}"
  become: true
  become_user: "{{ idunno_user }}"
  register: idunno_check
  changed_when: false
  failed_when: false

- name: Read the status, because even a forced run needs a leader, all nodes and all copies
  ansible.builtin.command:
    argv: "{{ idunno_client + ['status', '--json'] }}"
  become: true
  become_user: "{{ idunno_user }}"
  register: idunno_status
  changed_when: false
  failed_when: false
  when: idunno_check.rc != 0 and idunno_force | bool

- name: Stop with the reason
  vars:
    idunno_seen: "{{ idunno_status.stdout | default('{}', true) | from_json }}"
  when:
    - idunno_check.rc != 0
    - >-
      not idunno_force | bool or idunno_status.rc != 0
      or not idunno_seen.scheduler or idunno_seen.recovering or idunno_seen.copies_missing != 0
      or idunno_seen.members | list != ['active']
  block:
    - name: Read the node's last messages
      ansible.builtin.command:
        argv: [journalctl, "--unit={{ idunno_found.unit }}", --lines=8, --output=cat]
      register: idunno_journal
      changed_when: false

    - name: Stop the run
      ansible.builtin.fail:
        msg: "{{ [idunno_verdict] + idunno_check.stderr_lines + (idunno_check.stdout_lines or idunno_journal.stdout_lines) }}"
