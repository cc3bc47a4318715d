- name: Wait until the cluster serves its models
  ansible.builtin.command:
    argv: "{{ idunno_tolerant + idunno_tolerated if idunno_force | bool else idunno_strict }}"
    stdin: "{{ lookup('file', 'tolerant_check.py') if idunno_force | bool else omit }}"
  vars:
    idunno_strict: "{{ idunno_client + ['status', '--check', '--wait=%s' % idunno_wait_s] }}"
    idunno_tolerant: ["{{ idunno_prefix }}/tool/bin/python", -I, "-", "{{ idunno_dir }}", "{{ idunno_wait_s | string }}"]
  become: true
  become_user: "{{ idunno_user }}"
  register: idunno_check
  changed_when: false
  failed_when: false

- name: Name the models that the check could not call
  ansible.builtin.debug:
    msg: "{{ idunno_check.stderr_lines | select('search', 'could not call') | list }}"
  when: "'could not call' in idunno_check.stderr | default('')"

- name: Stop with the reason
  when: idunno_check.rc != 0
  block:
    - name: Read the node's last messages
      ansible.builtin.command:
        argv: [journalctl, "--unit={{ idunno_found.unit }}", --lines=8, --output=cat]
      register: idunno_journal
      changed_when: false

    - name: Stop the run
      ansible.builtin.fail:
        msg: "{{ [idunno_verdict] + idunno_check.stderr_lines + (idunno_check.stdout_lines or idunno_journal.stdout_lines) }}"
