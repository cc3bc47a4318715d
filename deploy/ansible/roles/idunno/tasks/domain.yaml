# Runs `idunno domain set` on one host. The files stay there only for that command.
- name: Make a private folder for the domain's files
  ansible.builtin.tempfile:
    state: directory
  become: true
  become_user: "{{ idunno_user }}"
  register: idunno_domain_folder
  changed_when: false

- name: Set the domain
  block:
    - name: Copy the domain's files
      ansible.builtin.copy:
        src: "{{ item.value }}"
        dest: "{{ idunno_domain_folder.path }}/{{ item.key }}"
        owner: "{{ idunno_user }}"
        mode: "0600"
      loop: "{{ idunno_domain_files | dict2items }}"
      changed_when: false
      diff: false

    - name: Run idunno domain set
      ansible.builtin.command:
        argv: "{{ idunno_client + ['domain', 'set', idunno_domain, '--json', '--yes'] + idunno_domain_args + idunno_file_options }}"
        chdir: "{{ idunno_domain_folder.path }}"
      vars:
        idunno_file_options: "{{ ['--'] | product(idunno_domain_files) | map('join') | zip(idunno_domain_files) | flatten }}"
      become: true
      become_user: "{{ idunno_user }}"
      register: idunno_domain_set
      changed_when: idunno_domain_set.rc == 0 and (idunno_domain_set.stdout | from_json).changed

    - name: Show its warnings
      ansible.builtin.debug:
        var: idunno_domain_set.stderr_lines
      when: idunno_domain_set.stderr != ''
  always:
    - name: Delete the domain's files
      ansible.builtin.file:
        path: "{{ idunno_domain_folder.path }}"
        state: absent
      changed_when: false
