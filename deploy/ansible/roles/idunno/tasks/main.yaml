- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yaml

- name: Bring up all nodes
  when: not ansible_check_mode
  block:
    - name: Install the release
      ansible.builtin.import_tasks: install.yaml

    - name: Create the cluster
      ansible.builtin.include_tasks: create.yaml
      when: idunno_is_founder

    # All at once, because the cluster may have no quorum without them.
    - name: Start the members that do not run
      ansible.builtin.include_tasks: start.yaml
      when: idunno_is_founder or (idunno_found.cluster != '' and not idunno_found.running)

    - name: Join the new hosts
      ansible.builtin.include_tasks: join.yaml
      when: idunno_found.cluster == '' and not idunno_is_founder

    # A node that has not passed its check comes first, so that a repeated run stops at it again.
    - name: Order the nodes
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: idunno_queue
      loop: "{{ idunno_all_found | sort(attribute='checked,outdated') | map(attribute='host') | list }}"
      changed_when: false
