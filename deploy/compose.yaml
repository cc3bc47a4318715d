# Three nodes on one machine. docs/integrations/deployment.md has the steps. From the project's root:
#
#   docker compose -f deploy/compose.yaml up --build --wait
name: idunno

x-node: &node
  image: idunno
  pull_policy: never  # the image is built here; one of that name in a registry is someone else's
  restart: unless-stopped
  stop_grace_period: 195s  # 60 s for requests + app_stop_s (120) + 10 s for the rest of a stop, and a margin
  mem_limit: 4g
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - |
        import ssl, urllib.request as r
        https = r.HTTPSHandler(context=ssl.create_default_context(cafile="/data/node/ca.pem"))
        r.build_opener(r.ProxyHandler({}), https).open("https://localhost:8000/readyz")
    interval: 10s
    timeout: 5s
    start_period: 2m

x-environment: &environment
  IDUNNO_FIRST: n1
  IDUNNO_TOKEN_FILE: /join/token
  IDUNNO_SETTINGS: |
    cores = 2
    http_names = "localhost"

services:
  n1:
    <<: *node
    build: {context: .., dockerfile: deploy/Containerfile}
    environment: {<<: *environment, IDUNNO_NAME: n1, IDUNNO_ADVERTISE: "n1:7400", IDUNNO_JOIN: "n2:7400"}
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["n1:/data", "join:/join"]
  n2:
    <<: *node
    depends_on: [n1]
    environment: {<<: *environment, IDUNNO_NAME: n2, IDUNNO_ADVERTISE: "n2:7400", IDUNNO_JOIN: "n1:7400"}
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["n2:/data", "join:/join:ro"]
  n3:
    <<: *node
    depends_on: [n1]
    environment: {<<: *environment, IDUNNO_NAME: n3, IDUNNO_ADVERTISE: "n3:7400", IDUNNO_JOIN: "n1:7400"}
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["n3:/data", "join:/join:ro"]

volumes: {n1: {}, n2: {}, n3: {}, join: {}}
