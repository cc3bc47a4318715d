# The manual as a site: `mkdocs serve` previews it, `mkdocs build` writes build/site.
site_name: idunno
site_dir: build/site
use_directory_urls: false # so that it also works from a folder, without a server
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
theme:
  name: mkdocs
  highlightjs: false # it would load from a CDN
  navigation_depth: 3
hooks:
  - scripts/mkdocs_hooks.py
not_in_nav: |
  /internals/decisions/0*.md

nav:
  - Home: index.md
  - Getting started:
      - getting-started/installation.md
      - getting-started/first-model.md
      - getting-started/three-machines.md
  - Guides:
      - Deploy models:
          - guides/hugging-face.md
          - guides/scikit-learn.md
          - guides/xgboost-and-lightgbm.md
          - guides/spark-ml.md
          - guides/pytorch.md
          - guides/tensorflow.md
          - guides/mlflow.md
          - guides/onnx.md
          - guides/python-models.md
          - guides/jvm-models.md
          - guides/text-encoders.md
          - guides/images.md
          - guides/chat.md
          - guides/speech.md
          - guides/exports.md
          - guides/own-servers.md
          - guides/canary-and-rollback.md
          - guides/pipelines.md
          - guides/model-folder.md
          - guides/training.md
      - Get predictions:
          - guides/http.md
          - guides/browsers.md
          - guides/openai-api.md
          - guides/openai-batches.md
          - guides/open-inference-protocol.md
          - guides/python-client.md
          - guides/command-line.md
          - guides/batch-jobs.md
          - guides/tables.md
          - guides/datasets.md
          - guides/spark-dask-ray.md
          - guides/local-models.md
          - guides/postgresql.md
          - guides/object-stores.md
          - guides/streaming.md
          - guides/parameters.md
          - guides/durable-requests.md
          - guides/streams.md
          - guides/brokers.md
          - guides/files.md
          - guides/fsspec.md
      - Operate a cluster:
          - guides/operations.md
          - guides/sizing.md
          - guides/containers.md
          - guides/kubernetes.md
          - guides/teams.md
          - guides/tls-and-keys.md
          - guides/load-balancer.md
          - guides/dashboard.md
          - guides/monitoring.md
          - guides/logs.md
          - guides/tracing.md
          - guides/drift.md
          - guides/accuracy.md
          - guides/upgrade.md
          - guides/backup-and-recovery.md
          - guides/troubleshooting.md
      - Migrate:
          - guides/migrate/mlflow.md
          - guides/migrate/other-servers.md
          - guides/migrate/clipper.md
          - guides/migrate/hydro-serving.md
          - guides/migrate/mlbuffet.md
          - guides/migrate/boat.md
  - Concepts:
      - concepts/cluster.md
      - concepts/models.md
      - concepts/requests-and-jobs.md
      - concepts/batching.md
      - concepts/compiled-models.md
      - concepts/autoscaling.md
      - concepts/sandbox.md
      - concepts/file-store.md
      - concepts/roles.md
  - Reference:
      - reference/cli.md
      - reference/json-output.md
      - reference/python-api.md
      - reference/http-api.md
      - reference/http-requests.md
      - reference/node-toml.md
      - reference/model-toml.md
      - reference/environment.md
      - reference/table-models.md
      - reference/local-models.md
      - reference/model-py.md
      - reference/hub-sources.md
      - reference/hub-models.md
      - reference/chat-models.md
      - reference/rollouts.md
      - reference/input-formats.md
      - reference/jobs.md
      - reference/datasets.md
      - reference/errors.md
      - reference/metrics.md
      - reference/limits.md
      - reference/plugins.md
      - reference/nodes.md
      - reference/platforms.md
      - reference/benchmarks.md
  - Internals:
      - internals/architecture.md
      - internals/node.md
      - internals/gateway.md
      - internals/runner.md
      - internals/tree-kernel.md
      - internals/worker.md
      - internals/scheduler.md
      - internals/datasets.md
      - internals/features.md
      - internals/sdfs.md
      - internals/coordinator.md
      - internals/consensus.md
      - internals/membership.md
      - internals/wire.md
      - internals/simulation.md
      - internals/decisions/index.md
      - internals/proofs/forgetful-disks.md
