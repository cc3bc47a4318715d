# What to install. A change makes a new environment beside the old one.
idunno_wheel: "" # its absolute path on the control machine
idunno_python: python3.14 # on the hosts, with the module venv: a path, or a name on the PATH or in /opt/idunno-env/bin
idunno_extras: [] # such as [grpc, s3]
idunno_pip_args: [] # such as [--no-index, --find-links, /srv/wheels]

# The versions of the dependencies in a new environment: a file on the control machine, or "" for the newest.
# By default it is the repository's, unless a folder of wheels decides them.
idunno_constraints: "{{ '' if '--no-index' in idunno_pip_args else query('fileglob', role_path ~ '/../../../../constraints.txt') | join }}"

# The node. A change restarts it.
idunno_address: "{{ ansible_host | default(inventory_hostname) }}" # at which the other nodes reach it
idunno_port: 7400 # the only one that must be open between the nodes, for TCP and UDP
idunno_zone: ""
idunno_http: 127.0.0.1:8000
idunno_settings: {} # further settings of node.toml, such as {model_memory: 8 GB}
idunno_environment: {} # its environment variables, which pip also gets during the install

# The cluster's domain. A change restarts nothing, and "" leaves it as it is.
idunno_domain: ""
idunno_domain_args: [] # options of `idunno domain set`, such as [--email=ops@example.com]
idunno_domain_files: {} # those with a file of the control machine: certificate, key, acme-ca

# These must not change once the node exists.
idunno_name: "{{ inventory_hostname }}"
idunno_user: idunno
idunno_dir: /var/lib/idunno/node
idunno_prefix: /opt/idunno

# For one run, with --extra-vars.
idunno_wait_s: 300 # how long each check may take to pass
idunno_force: false # tolerate the problems that were open before a node's restart
idunno_finalize: false # run `idunno upgrade` at the end, which cannot be undone
