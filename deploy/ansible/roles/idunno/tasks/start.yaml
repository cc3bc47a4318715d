# Starts or restarts a node with the release and settings of the inventory.
- name: Record that the node is changing
  ansible.builtin.copy:
    content: "{{ {'applied': 'in part', 'checked': false} | to_json }}"
    dest: "{{ idunno_prefix }}/state.json"
    mode: "0600"

- name: Write node.toml
  ansible.builtin.template:
    src: node.toml.j2
    dest: "{{ idunno_dir }}/node.toml"
    owner: "{{ idunno_user }}"
    mode: "0600"

# Not in the unit, whose settings every user can read.
- name: Write the environment variables
  ansible.builtin.template:
    src: environment.j2
    dest: "{{ idunno_prefix }}/environment"
    mode: "0600"
  diff: false

- name: Add them to the unit
  ansible.builtin.lineinfile:
    path: /etc/systemd/system/{{ idunno_found.unit }}.d/ansible.conf
    line: "{{ item }}"
    create: true
    mode: "0644"
  loop: ["[Service]", "EnvironmentFile={{ idunno_prefix }}/environment"]

- name: Write the unit
  ansible.builtin.command:
    argv:
      - "{{ idunno_command }}"
      - service
      - install
      - --dir={{ idunno_dir }}
      - --name={{ idunno_found.unit }}
      - --python={{ idunno_release }}/bin/python
  changed_when: true

- name: Start the node
  ansible.builtin.systemd:
    name: "{{ idunno_found.unit }}"
    daemon_reload: true
    state: restarted

# With the problems from before, so that a forced rerun does not take a new one for an old one.
- name: Record what the node runs
  ansible.builtin.copy:
    content: "{{ {'applied': idunno_wanted, 'checked': false, 'before': idunno_before | default(['others'])} | to_json }}"
    dest: "{{ idunno_prefix }}/state.json"
    mode: "0600"

- name: Remember to check the node
  ansible.builtin.set_fact:
    idunno_found: "{{ idunno_found | combine({'outdated': false, 'checked': false, 'before': idunno_before | default(['others'])}) }}"
