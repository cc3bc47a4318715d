# Five nodes, each with a volume. docs/integrations/deployment.md has the steps. Put your image in place of `idunno`.
apiVersion: v1
kind: Service
metadata:
  name: idunno-nodes
spec:
  clusterIP: None
  # A node is called at its name while it joins, before it is ready.
  publishNotReadyAddresses: true
  selector: {app: idunno}
  ports:
    - {name: nodes-tcp, port: 7400, protocol: TCP}
    - {name: nodes-udp, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: idunno
spec:
  selector: {app: idunno}
  ports:
    - {name: cluster, port: 7400}
    - {name: https, port: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: idunno
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: idunno}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: idunno
spec:
  serviceName: idunno-nodes
  replicas: 5
  # After a power cut no node can work until a majority has started. The price: a rolling update
  # goes on while other pods are down. The guide shows how to update under the budget above.
  podManagementPolicy: Parallel
  # A ready node has caught up. This margin, which older controllers ignore, also lets a release
  # that crashes soon after its start hold up the update.
  minReadySeconds: 20
  selector:
    matchLabels: {app: idunno}
  template:
    metadata:
      labels: {app: idunno}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # unready_s (5) + 60 s for requests + app_stop_s (120) + 10 s for the rest of a stop, and a margin.
      terminationGracePeriodSeconds: 200
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: idunno}
      containers:
        - name: node
          image: idunno
          imagePullPolicy: IfNotPresent
          env:
            - name: IDUNNO_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: CORES
              valueFrom:
                resourceFieldRef: {resource: requests.cpu}
            - {name: IDUNNO_ADVERTISE, value: "$(IDUNNO_NAME).idunno-nodes:7400"}
            # This Service leads only to pods that are ready, and so have joined.
            - {name: IDUNNO_JOIN, value: "idunno:7400"}
            - {name: IDUNNO_FIRST, value: idunno-0}
            # unready_s takes the place of a preStop sleep: after SIGTERM the node goes on serving
            # until the Service has dropped it, and meanwhile has clients close their connections.
            - name: IDUNNO_SETTINGS
              value: |
                cores = $(CORES)
                unready_s = 5
                http_names = "idunno, idunno.$(NAMESPACE), idunno.$(NAMESPACE).svc, idunno.$(NAMESPACE).svc.cluster.local"
          ports:
            - {name: nodes-tcp, containerPort: 7400, protocol: TCP}
            - {name: nodes-udp, containerPort: 7400, protocol: UDP}
            - {name: https, containerPort: 8000}
          # Ten minutes, in which a new pod waits for its token. After them it starts again.
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Not /readyz: a restart does not help a node that waits for a majority.
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # `cores` bounds the models. A CPU limit would also pause the node's heartbeats.
          # The node fills the memory of its limit with models, so it requests all of it.
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: token, mountPath: /run/secrets/idunno, readOnly: true}
      volumes:
        - name: token
          secret: {secretName: idunno-join, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
