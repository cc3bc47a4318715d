- name: Read the wheel
  ansible.builtin.stat:
    path: "{{ idunno_wheel }}"
    checksum_algorithm: sha256
    follow: true
  delegate_to: localhost
  become: false
  vars:
    ansible_become: false # noqa: var-naming[no-role-prefix]
  register: idunno_file

# A module would not run on a host without any Python. The manual installs one in /opt/idunno-env.
# That comes last, so that `python3` stays the system's.
- name: Look for the Python
  ansible.builtin.raw: PATH="$PATH:/opt/idunno-env/bin"; command -v {{ idunno_python | quote }} || true
  register: idunno_python_search
  changed_when: false
  check_mode: false

- name: Refuse a host without that Python
  ansible.builtin.fail:
    msg: "This host has no {{ idunno_python }}: {{ idunno_get_python }}"
  when: idunno_python_path == ''

- name: Read the state of the host
  ansible.builtin.command:
    argv: ["{{ idunno_python_path }}", -I, "-", "{{ idunno_dir }}", "{{ idunno_prefix }}", "{{ idunno_wheel | basename }}"]
    stdin: "{{ lookup('file', 'survey.py') }}"
  register: idunno_survey
  changed_when: false
  check_mode: false

- name: Name the release by its contents
  ansible.builtin.set_fact:
    idunno_release: "{{ idunno_prefix }}/releases/{{ (idunno_contents | to_json | hash('sha256'))[:16] }}"
  vars:
    idunno_contents:
      - "{{ idunno_file.stat.checksum | default('') }}"
      - "{{ (idunno_survey.stdout | from_json).python }}"
      - "{{ idunno_extras | sort }}"
      - "{{ idunno_pip_args }}"

- name: Find the nodes to start or restart
  ansible.builtin.set_fact:
    idunno_found: "{{ idunno_has | combine({'host': inventory_hostname, 'outdated': idunno_differs}) }}"
    idunno_contact: "{{ idunno_config.advertise | default(idunno_config.listen) }}"
    idunno_client: ["{{ idunno_command }}", "--cluster={{ idunno_dir }}"]
    idunno_account: "{{ idunno_user }}"
  vars:
    idunno_has: "{{ idunno_survey.stdout | from_json }}"
    idunno_differs: "{{ idunno_has.applied != idunno_wanted or idunno_has.settings != idunno_toml }}"
  changed_when: idunno_differs or not idunno_has.running

- name: Refuse what is not safe
  ansible.builtin.fail:
    msg: "{{ idunno_refusals | selectattr('if') | map(attribute='say') | first }}"
  when: idunno_refusals | selectattr('if') | list != []
  vars:
    idunno_refusals:
      - if: "{{ idunno_file.stat.checksum is undefined or not idunno_wheel.endswith('.whl') }}"
        say: There is no wheel at '{{ idunno_wheel }}'. Build one with scripts/wheel, and set idunno_wheel to its absolute path.
      - if: "{{ idunno_found.owner not in ['', idunno_user] }}"
        say: The node belongs to {{ idunno_found.owner }}. Set idunno_user to that.
      - if: "{{ idunno_members | map(attribute='cluster') | unique | list | length > 1 }}"
        say: >-
          The hosts belong to different clusters, {{ idunno_members | items2dict(key_name='host', value_name='cluster') }}.
          Give each cluster its own inventory.
      - if: "{{ not idunno_members and ansible_play_hosts | length < groups.idunno | length }}"
        say: No host of this run is a member, but another host may be. Add a member to --limit, or omit --limit.
      - if: "{{ not idunno_members and idunno_found.applied != '' }}"
        say: >-
          This host had a node, but no host has one in {{ idunno_dir }} now. Check the inventory and the mounts.
          To create a new cluster, delete {{ idunno_prefix }}/state.json.
      - if: "{{ idunno_is_old_wheel and not idunno_found.has_tool }}"
        say: The first run on a host needs a wheel of idunno 0.5.0 or later.
