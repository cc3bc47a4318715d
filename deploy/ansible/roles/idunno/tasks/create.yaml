# Its token is discarded. Each host gets a short-lived one.
- name: Create the first node
  ansible.builtin.shell: "{{ ([idunno_command, 'init'] + idunno_new_node) | map('quote') | join(' ') }} >/dev/null"
  become: true
  become_user: "{{ idunno_user }}"
  changed_when: true
