# Installs, extends or upgrades a cluster on the hosts of the group `idunno`. See docs/integrations/deployment.md.
- name: Install idunno, and start the nodes that do not run
  hosts: idunno
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - idunno

- name: Restart and check the nodes, one at a time
  hosts: idunno_queue
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  tasks:
    - name: Restart and check the node
      ansible.builtin.import_role:
        name: idunno
        tasks_from: roll

- name: Finish
  hosts: idunno
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the cluster, and clean up
      ansible.builtin.import_role:
        name: idunno
        tasks_from: finish
      when: not ansible_check_mode
