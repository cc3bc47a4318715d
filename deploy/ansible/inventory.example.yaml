# Copy this file, and enter your machines. roles/idunno/defaults/main.yaml lists all variables.
idunno:
  hosts:
    a: {ansible_host: 192.168.1.10, idunno_zone: rack-1}
    b: {ansible_host: 192.168.1.11, idunno_zone: rack-2}
    c: {ansible_host: 192.168.1.12, idunno_zone: rack-3}
  vars:
    ansible_user: admin
    idunno_wheel: "{{ inventory_dir }}/dist/idunno-0.9.0-py3-none-manylinux_2_27_x86_64.whl"
    idunno_http: 0.0.0.0:8000
