# Each release has its own environment, because a running node starts processes from its package.
- name: Create the user and the node's directory
  when: idunno_found.cluster == ''
  block:
    - name: Look for the user
      ansible.builtin.getent:
        database: passwd
        key: "{{ idunno_user }}"
        fail_key: false

    - name: Create the user
      ansible.builtin.user:
        name: "{{ idunno_user }}"
        system: true
        home: /var/lib/{{ idunno_user }}
        shell: /usr/sbin/nologin
      when: not ansible_facts.getent_passwd[idunno_user]

    - name: Create the node's directory
      ansible.builtin.file:
        path: "{{ idunno_dir }}"
        state: directory
        owner: "{{ idunno_user }}"
        mode: "0700"

# A host without a source of packages still gets its node. A running node notices Podman by itself.
- name: Set up containers
  when: idunno_settings.containers | default('') not in ['off', false]
  block:
    - name: Install Podman and subordinate ids
      ansible.builtin.script:
        cmd: install_podman.sh {{ idunno_user | quote }}
        executable: /bin/sh
      register: idunno_podman
      changed_when: "'changed:' in idunno_podman.stdout"
  rescue:
    - name: Go on without containers
      ansible.builtin.debug:
        msg: 'This node will run no containers. Fix the error above, or set containers: "off" in idunno_settings.'

- name: Look for the release
  ansible.builtin.stat:
    path: "{{ idunno_release }}/complete"
  register: idunno_complete

- name: Build the environment
  when: not idunno_complete.stat.exists
  block:
    - name: Create an empty environment
      ansible.builtin.shell: umask 022 && {{ idunno_python_path | quote }} -I -m venv --clear {{ idunno_release | quote }}
      changed_when: true

    - name: Copy the wheel
      ansible.builtin.copy:
        src: "{{ idunno_wheel }}"
        dest: "{{ idunno_release }}/"
        mode: "0644"

    - name: Copy the pinned versions
      ansible.builtin.copy:
        src: "{{ idunno_constraints }}"
        dest: "{{ idunno_release }}/constraints.txt"
        mode: "0644"
      when: idunno_constraints is truthy

    - name: Pass the node's variables to pip
      ansible.builtin.copy:
        content: "{{ idunno_environment | to_json }}"
        dest: "{{ idunno_release }}/environment.json"
        mode: "0600"
      no_log: true

    # Ansible's pip module would need the package `packaging` in the host's own Python.
    - name: Install the wheel
      ansible.builtin.shell:
        cmd: >-
          umask 022 && {{ idunno_release | quote }}/bin/python -I -c {{ lookup('file', 'with_environment.py') | quote }}
          {{ idunno_release | quote }}/environment.json
          {{ idunno_release | quote }}/bin/python -I -m pip install --quiet --disable-pip-version-check
          {{ (idunno_pins + idunno_pip_args) | map('quote') | join(' ') }} {{ idunno_requirement | quote }}
          && sync --file-system {{ idunno_release | quote }} && touch {{ idunno_release | quote }}/complete
      vars:
        idunno_pins: "{{ ['--constraint', idunno_release ~ '/constraints.txt'] if idunno_constraints else [] }}"
        idunno_requirement: "{{ idunno_release }}/{{ idunno_wheel | basename }}{{ '[%s]' % idunno_extras | join(',') if idunno_extras else '' }}"
      changed_when: true

- name: Check the settings with the release
  ansible.builtin.command:
    argv: ["{{ idunno_release }}/bin/python", -I, "-", "{{ idunno_dir }}", "{{ idunno_found.has_unit | string }}", "{{ idunno_toml }}"]
    stdin: "{{ lookup('file', 'check_node.py') }}"
  become: true
  become_user: "{{ idunno_user }}"
  changed_when: false
  when: idunno_found.outdated

# The command of 0.4.0 lacks the options that these tasks use, so the newer one stays on the way back to it.
- name: Link the command
  ansible.builtin.file:
    src: "{{ item.src }}"
    dest: "{{ item.dest }}"
    state: link
    follow: false
  loop:
    - {src: "{{ idunno_release }}", dest: "{{ idunno_prefix }}/tool"}
    - {src: "{{ idunno_command }}", dest: /usr/local/bin/idunno}
  when: not idunno_is_old_wheel
