# Modules get their arguments through a pipe, so that no token is written to a file.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]

idunno_command: "{{ idunno_prefix }}/tool/bin/idunno"
idunno_python_path: "{{ idunno_python_search.stdout_lines | select('match', '/') | join }}"
idunno_get_python: >-
  install Python 3.14 as "Install for all users" in docs/getting-started/installation.md shows,
  and set `idunno_python: /opt/idunno-env/bin/python`
idunno_base_settings:
  name: "{{ idunno_name | string }}"
  listen: "{{ ('[%s]:%s' if ':' in idunno_address else '%s:%s') | format(idunno_address, idunno_port) }}"
  zone: "{{ idunno_zone | string }}"
  # YAML reads a bare `off` as false.
  http: "{{ idunno_http if idunno_http is string else (idunno_http or ['off']) | join(', ') }}"
idunno_config: "{{ idunno_base_settings | combine(idunno_settings) }}"
idunno_new_node:
  - --exist-ok
  - --dir={{ idunno_dir }}
  - --name={{ idunno_config.name }}
  - --listen={{ idunno_config.listen }}
  - --advertise={{ idunno_config.advertise | default(idunno_config.listen) }}
  - --zone={{ idunno_config.zone }}
  - --http={{ idunno_base_settings.http }}

# A digest of all that takes a restart to change.
idunno_wanted: "{{ [idunno_release, idunno_config, idunno_environment] | to_json(sort_keys=true) | hash('sha256') }}"
idunno_all_found: "{{ ansible_play_hosts | map('extract', hostvars, 'idunno_found') | list }}"
idunno_members: "{{ idunno_all_found | selectattr('cluster') | list }}"
idunno_is_founder: "{{ not idunno_members and inventory_hostname == ansible_play_hosts[0] }}"
idunno_toml: "{{ lookup('template', 'node.toml.j2') }}"
idunno_is_old_wheel: "{{ idunno_wheel | basename is match('idunno-0[.][1-4][.]') }}"
