- name: Stop a node that has lost its directory
  ansible.builtin.systemd:
    name: "{{ idunno_found.unit }}"
    state: stopped
  when: idunno_found.has_unit

- name: Join through a member
  vars:
    idunno_sponsor: "{{ (idunno_members | sort(attribute='running,checked', reverse=true) + idunno_all_found)[0].host }}"
  block:
    - name: Create a token
      ansible.builtin.command:
        argv: "{{ hostvars[idunno_sponsor].idunno_client + ['token', 'new', '--role=node', '--ttl=10m', '--json'] }}"
      delegate_to: "{{ idunno_sponsor }}"
      become: true
      become_user: "{{ hostvars[idunno_sponsor].idunno_account }}"
      register: idunno_token
      until: idunno_token.rc == 0 # the member may be starting
      retries: 10
      delay: 3
      changed_when: true
      ignore_errors: true
      no_log: true

    - name: Join the cluster
      ansible.builtin.command:
        argv: "{{ [idunno_command, 'join', hostvars[idunno_sponsor].idunno_contact, '--token=-'] + idunno_new_node }}"
        stdin: "{{ (idunno_token.stdout | from_json).token }}"
      become: true
      become_user: "{{ idunno_user }}"
      register: idunno_joined
      when: idunno_token.rc == 0
      throttle: 1
      changed_when: true
      failed_when: false
      no_log: true

    - name: Revoke the token
      ansible.builtin.command:
        argv: "{{ hostvars[idunno_sponsor].idunno_client + ['token', 'revoke', (idunno_token.stdout | from_json).id] }}"
      delegate_to: "{{ idunno_sponsor }}"
      become: true
      become_user: "{{ hostvars[idunno_sponsor].idunno_account }}"
      when: idunno_token.rc == 0
      changed_when: true

    - name: Start the new node
      ansible.builtin.include_tasks: start.yaml
      when: idunno_joined.rc | default(1) == 0

    # The tasks above hide their errors together with the token.
    - name: Report why the host has not joined
      ansible.builtin.fail:
        msg:
          - "{{ inventory_hostname }} could not join through {{ idunno_sponsor }}."
          - "{{ idunno_joined.stderr | default(idunno_token.stderr or idunno_token.stdout) }}"
          - If it was a member and its data is lost, run `idunno remove {{ idunno_config.name }}` on another one first.
      when: idunno_joined.rc | default(1) != 0
